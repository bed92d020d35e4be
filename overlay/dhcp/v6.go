//go:build linux

package dhcp

import (
	"math"
	"net/netip"

	"github.com/insomniacslk/dhcp/dhcpv6"
	"github.com/insomniacslk/dhcp/iana"
)

// answer6 returns the reply to a DHCPv6 message, or nil (RFC 8415, section 18.3).
func (c *NICConfig) answer6(from netip.Addr, message []byte) []byte {
	// The DUID is the same on all nodes, so that a migrated guest can renew on its new node.
	server := &dhcpv6.DUIDLL{HWType: iana.HWTypeEthernet, LinkLayerAddr: c.GatewayMAC[:]}
	request, err := dhcpv6.MessageFromBytes(message)
	if err != nil || !hasValidIdentifiers(request, server) {
		return nil
	}

	reply := c.reply6(request, server)
	if reply == nil {
		return nil
	}
	return c.datagram(netip.AddrPortFrom(c.GatewayMAC.LinkLocal(), serverPort6),
		netip.AddrPortFrom(from, clientPort6), reply.ToBytes())
}

// reply6 returns the reply to a valid request, or nil if its type gets none.
func (c *NICConfig) reply6(request *dhcpv6.Message, server dhcpv6.DUID) *dhcpv6.Message {
	reply := &dhcpv6.Message{MessageType: dhcpv6.MessageTypeReply, TransactionID: request.TransactionID}
	if id := request.GetOneOption(dhcpv6.OptionClientID); id != nil {
		reply.AddOption(id)
	}
	reply.AddOption(dhcpv6.OptServerID(server))

	requested := request.Options.OneIANA()
	switch request.MessageType {
	case dhcpv6.MessageTypeSolicit:
		if request.GetOneOption(dhcpv6.OptionRapidCommit) != nil {
			dhcpv6.WithRapidCommit(reply)
		} else {
			reply.MessageType = dhcpv6.MessageTypeAdvertise
			dhcpv6.WithPreference(math.MaxUint8)(reply) // the client need not wait for other servers
		}
		c.fill6(reply, requested)
		refusePrefixes(reply, request)
	case dhcpv6.MessageTypeRequest, dhcpv6.MessageTypeRenew, dhcpv6.MessageTypeRebind:
		c.fill6(reply, requested)
		refusePrefixes(reply, request)
	case dhcpv6.MessageTypeInformationRequest:
		c.fill6(reply, nil)
	case dhcpv6.MessageTypeConfirm:
		status := &dhcpv6.OptStatusCode{StatusCode: iana.StatusSuccess}
		if requested != nil && len(c.withdrawn(requested)) > 0 {
			status.StatusCode = iana.StatusNotOnLink
		}
		reply.AddOption(status)
	case dhcpv6.MessageTypeRelease, dhcpv6.MessageTypeDecline:
		reply.AddOption(&dhcpv6.OptStatusCode{StatusCode: iana.StatusSuccess})
	default:
		return nil
	}
	return reply
}

// hasValidIdentifiers reports whether a server may answer the message (RFC 8415, section 16).
func hasValidIdentifiers(request *dhcpv6.Message, server dhcpv6.DUID) bool {
	options := request.Options
	hasClient := options.ClientID() != nil
	serverID := options.ServerID()

	switch request.MessageType {
	case dhcpv6.MessageTypeSolicit, dhcpv6.MessageTypeConfirm, dhcpv6.MessageTypeRebind:
		return hasClient && serverID == nil
	case dhcpv6.MessageTypeInformationRequest:
		requestsAddresses := options.OneIANA() != nil || options.OneIATA() != nil || options.OneIAPD() != nil
		return (serverID == nil || server.Equal(serverID)) && !requestsAddresses
	}
	return hasClient && server.Equal(serverID)
}

// refusePrefixes answers requests for prefix delegation with NoPrefixAvail (RFC 8415, section
// 18.3.9), so that a client does not keep waiting for one.
func refusePrefixes(reply, request *dhcpv6.Message) {
	const maxPrefixes = 8 // keeps the reply within the minimum MTU
	requests := request.Options.IAPD()
	for _, requested := range requests[:min(len(requests), maxPrefixes)] {
		refusal := &dhcpv6.OptIAPD{IaId: requested.IaId}
		refusal.Options.Add(&dhcpv6.OptStatusCode{StatusCode: iana.StatusNoPrefixAvail})
		reply.AddOption(refusal)
	}
}

// fill6 adds the NIC's settings to a reply, and its address if the client requested one.
func (c *NICConfig) fill6(reply *dhcpv6.Message, requested *dhcpv6.OptIANA) {
	dhcpv6.WithDNS(c.V6.Gateway.AsSlice())(reply)
	dhcpv6.WithDomainSearchList(c.Search...)(reply)
	if requested == nil {
		return
	}

	address := &dhcpv6.OptIAAddress{
		IPv6Addr:          c.V6.Address.Addr().AsSlice(),
		PreferredLifetime: leaseTime,
		ValidLifetime:     leaseTime,
	}
	lease := &dhcpv6.OptIANA{IaId: requested.IaId, T1: renewTime, T2: rebindTime}
	lease.Options.Options = append(dhcpv6.Options{address}, c.withdrawn(requested)...)
	reply.AddOption(lease)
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
