//go:build linux

package dhcp

import (
	"net"
	"net/netip"

	"github.com/insomniacslk/dhcp/dhcpv4"
)

// answer4 returns the reply to a DHCP message, or nil (RFC 2131, section 4.3).
func (c *NICConfig) answer4(message []byte) []byte {
	q, err := dhcpv4.FromBytes(message)
	if err != nil || q.OpCode != dhcpv4.OpcodeBootRequest {
		return nil
	}
	kind := c.replyType4(q)
	r, err := dhcpv4.NewReplyFromRequest(q, dhcpv4.WithMessageType(kind),
		dhcpv4.WithOption(dhcpv4.OptServerIdentifier(c.V4.Gateway.AsSlice())))
	if err != nil || kind == dhcpv4.MessageTypeNone {
		return nil
	}
	to := c.V4.Address.Addr()
	if kind != dhcpv4.MessageTypeNak {
		c.fill4(r, q)
	}
	if kind == dhcpv4.MessageTypeNak || q.IsBroadcast() && q.ClientIPAddr.IsUnspecified() {
		to = netip.AddrFrom4([4]byte{255, 255, 255, 255})
	}
	return c.datagram(netip.AddrPortFrom(c.V4.Gateway, serverPort4),
		netip.AddrPortFrom(to, clientPort4), r.ToBytes())
}

func (c *NICConfig) replyType4(q *dhcpv4.DHCPv4) dhcpv4.MessageType {
	switch q.MessageType() {
	case dhcpv4.MessageTypeDiscover:
		return dhcpv4.MessageTypeOffer
	case dhcpv4.MessageTypeInform:
		return dhcpv4.MessageTypeAck
	case dhcpv4.MessageTypeRequest:
		requested := q.RequestedIPAddress()
		if requested == nil {
			requested = q.ClientIPAddr
		}
		if requested.Equal(c.V4.Address.Addr().AsSlice()) {
			return dhcpv4.MessageTypeAck
		}
		return dhcpv4.MessageTypeNak
	}
	return dhcpv4.MessageTypeNone
}

// fill4 adds the NIC's settings to a reply.
func (c *NICConfig) fill4(r, q *dhcpv4.DHCPv4) {
	r.ClientIPAddr = q.ClientIPAddr
	r.UpdateOption(dhcpv4.OptSubnetMask(net.CIDRMask(c.V4.Address.Bits(), 32)))
	r.UpdateOption(dhcpv4.OptGeneric(dhcpv4.OptionInterfaceMTU, bigEndian(uint16(c.MTU))))
	r.UpdateOption(dhcpv4.OptHostName(c.Hostname))
	r.UpdateOption(dhcpv4.OptDNS(c.V4.Gateway.AsSlice()))
	r.UpdateOption(dhcpv4.OptDomainName(c.Search[0]))
	dhcpv4.WithDomainSearchList(c.Search...)(r)
	if c.V4.Default {
		r.UpdateOption(dhcpv4.OptRouter(c.V4.Gateway.AsSlice()))
	}
	if q.MessageType() != dhcpv4.MessageTypeInform {
		r.YourIPAddr = c.V4.Address.Addr().AsSlice()
		r.UpdateOption(dhcpv4.OptIPAddressLeaseTime(leaseTime))
		r.UpdateOption(dhcpv4.OptRenewTimeValue(renewTime))
		r.UpdateOption(dhcpv4.OptRebindingTimeValue(rebindTime))
	}
}
