//go:build linux

package dhcp

import (
	"math"
	"net/netip"

	"github.com/insomniacslk/dhcp/dhcpv6"
	"github.com/insomniacslk/dhcp/iana"
	"github.com/insomniacslk/dhcp/rfc1035label"
	"golang.org/x/sys/unix"
)

// answer6 returns the reply to a DHCPv6 message, or nil (RFC 8415, section 18.3).
func (c *NICConfig) answer6(from netip.Addr, message []byte) []byte {
	q, err := dhcpv6.MessageFromBytes(message)
	// The DUID is the same on all nodes, so that a migrated guest can renew on its new node.
	server := &dhcpv6.DUIDLL{HWType: iana.HWTypeEthernet, LinkLayerAddr: c.GatewayMAC[:]}
	if err != nil || !hasValidIdentifiers(q, server) {
		return nil
	}
	r := &dhcpv6.Message{MessageType: dhcpv6.MessageTypeReply, TransactionID: q.TransactionID}
	if id := q.GetOneOption(dhcpv6.OptionClientID); id != nil {
		r.AddOption(id)
	}
	r.AddOption(dhcpv6.OptServerID(server))
	switch requested := q.Options.OneIANA(); q.MessageType {
	case dhcpv6.MessageTypeSolicit:
		if q.GetOneOption(dhcpv6.OptionRapidCommit) != nil {
			dhcpv6.WithRapidCommit(r)
		} else {
			r.MessageType = dhcpv6.MessageTypeAdvertise
			dhcpv6.WithPreference(math.MaxUint8)(r) // the client need not wait for other servers
		}
		c.fill6(r, requested)
		refusePrefixes(r, q)
	case dhcpv6.MessageTypeRequest, dhcpv6.MessageTypeRenew, dhcpv6.MessageTypeRebind:
		c.fill6(r, requested)
		refusePrefixes(r, q)
	case dhcpv6.MessageTypeInformationRequest:
		c.fill6(r, nil)
	case dhcpv6.MessageTypeConfirm:
		status := &dhcpv6.OptStatusCode{StatusCode: iana.StatusSuccess}
		if requested != nil && len(c.withdrawn(requested)) > 0 {
			status.StatusCode = iana.StatusNotOnLink
		}
		r.AddOption(status)
	case dhcpv6.MessageTypeRelease, dhcpv6.MessageTypeDecline:
		r.AddOption(&dhcpv6.OptStatusCode{StatusCode: iana.StatusSuccess})
	default:
		return nil
	}
	return c.datagram(netip.AddrPortFrom(c.GatewayMAC.LinkLocal(), serverPort6),
		netip.AddrPortFrom(from, clientPort6), r.ToBytes())
}

// hasValidIdentifiers reports whether a server may answer the message (RFC 8415, section 16).
func hasValidIdentifiers(q *dhcpv6.Message, server dhcpv6.DUID) bool {
	hasClient, serverID := q.Options.ClientID() != nil, q.Options.ServerID()
	switch q.MessageType {
	case dhcpv6.MessageTypeSolicit, dhcpv6.MessageTypeConfirm, dhcpv6.MessageTypeRebind:
		return hasClient && serverID == nil
	case dhcpv6.MessageTypeInformationRequest:
		return (serverID == nil || server.Equal(serverID)) && q.Options.OneIANA() == nil &&
			q.Options.OneIATA() == nil && q.Options.OneIAPD() == nil
	}
	return hasClient && server.Equal(serverID)
}

// refusePrefixes answers requests for prefix delegation with NoPrefixAvail (RFC 8415, section
// 18.3.9), so that a client does not keep waiting for one.
func refusePrefixes(r, q *dhcpv6.Message) {
	const maxPrefixes = 8 // keeps the reply within the minimum MTU
	requests := q.Options.IAPD()
	for _, requested := range requests[:min(len(requests), maxPrefixes)] {
		refusal := &dhcpv6.OptIAPD{IaId: requested.IaId}
		refusal.Options.Add(&dhcpv6.OptStatusCode{StatusCode: iana.StatusNoPrefixAvail})
		r.AddOption(refusal)
	}
}

// fill6 adds the NIC's settings to a reply, and its address if the client requested one.
func (c *NICConfig) fill6(r *dhcpv6.Message, requested *dhcpv6.OptIANA) {
	dhcpv6.WithDNS(c.V6.Gateway.AsSlice())(r)
	dhcpv6.WithDomainSearchList(c.Search...)(r)
	if requested == nil {
		return
	}
	lease := &dhcpv6.OptIANA{IaId: requested.IaId, T1: renewTime, T2: rebindTime}
	lease.Options.Options = append(dhcpv6.Options{&dhcpv6.OptIAAddress{
		IPv6Addr: c.V6.Address.Addr().AsSlice(), PreferredLifetime: leaseTime,
		ValidLifetime: leaseTime,
	}}, c.withdrawn(requested)...)
	r.AddOption(lease)
}

// withdrawn returns the requested addresses that are not the NIC's own, with zero lifetimes.
func (c *NICConfig) withdrawn(requested *dhcpv6.OptIANA) (all dhcpv6.Options) {
	for _, a := range requested.Options.Addresses() {
		if !a.IPv6Addr.Equal(c.V6.Address.Addr().AsSlice()) && !a.IPv6Addr.IsUnspecified() {
			all.Add(&dhcpv6.OptIAAddress{IPv6Addr: a.IPv6Addr})
		}
	}
	return all
}

// advertisement returns a router advertisement (RFC 4861, section 4.2; RFC 8106). It directs the
// guest to DHCPv6, because the source guard would drop a SLAAC address.
func (c *NICConfig) advertisement() []byte {
	const (
		managed, other, onLink                    = 0x80, 0x40, 0x80
		linkAddress, prefix, mtu, servers, search = 1, 3, 5, 25, 31
	)
	var routerSeconds uint16
	if c.V6.Default {
		routerSeconds = math.MaxUint16 // RFC 8319
	}
	seconds, subnet := uint32(leaseTime.Seconds()), c.V6.Address.Masked()
	body := bigEndian([]byte{routerAdvertisement, 0, 0, 0, 0, managed | other}, routerSeconds, uint64(0),
		option(linkAddress, c.GatewayMAC),
		option(mtu, uint16(0), uint32(c.MTU)),
		option(prefix, []byte{byte(subnet.Bits()), onLink}, seconds, seconds, uint32(0),
			subnet.Addr().As16()),
		option(servers, uint16(0), seconds, c.V6.Gateway.As16()),
		option(search, uint16(0), seconds, (&rfc1035label.Labels{Labels: c.Search}).ToBytes()))
	return c.frame(c.GatewayMAC.LinkLocal(), netip.IPv6LinkLocalAllNodes(), unix.IPPROTO_ICMPV6, 2,
		body)
}

// option encodes a neighbor discovery option, padded to a multiple of 8 bytes.
func option(kind byte, parts ...any) []byte {
	value := bigEndian(parts...)
	b := make([]byte, (2+len(value)+7)&^7)
	b[0], b[1] = kind, byte(len(b)/8)
	copy(b[2:], value)
	return b
}
