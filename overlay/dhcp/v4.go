//go:build linux

package dhcp

import (
	"net"
	"net/netip"

	"github.com/insomniacslk/dhcp/dhcpv4"
)

// answer4 returns the reply to a DHCP message, or nil (RFC 2131, section 4.3).
func (c *NICConfig) answer4(message []byte) []byte {
	request, err := dhcpv4.FromBytes(message)
	if err != nil || request.OpCode != dhcpv4.OpcodeBootRequest {
		return nil
	}

	kind := c.replyType4(request)
	reply, err := dhcpv4.NewReplyFromRequest(request, dhcpv4.WithMessageType(kind),
		dhcpv4.WithOption(dhcpv4.OptServerIdentifier(c.V4.Gateway.AsSlice())))
	if err != nil || kind == dhcpv4.MessageTypeNone {
		return nil
	}
	if kind != dhcpv4.MessageTypeNak {
		c.fill4(reply, request)
	}

	to := c.V4.Address.Addr()
	needsBroadcast := request.IsBroadcast() && request.ClientIPAddr.IsUnspecified()
	if kind == dhcpv4.MessageTypeNak || needsBroadcast {
		to = netip.AddrFrom4([4]byte{255, 255, 255, 255})
	}
	return c.datagram(netip.AddrPortFrom(c.V4.Gateway, serverPort4),
		netip.AddrPortFrom(to, clientPort4), reply.ToBytes())
}

// replyType4 returns the type of the reply, or MessageTypeNone if the request gets none.
func (c *NICConfig) replyType4(request *dhcpv4.DHCPv4) dhcpv4.MessageType {
	switch request.MessageType() {
	case dhcpv4.MessageTypeDiscover:
		return dhcpv4.MessageTypeOffer
	case dhcpv4.MessageTypeInform:
		return dhcpv4.MessageTypeAck
	case dhcpv4.MessageTypeRequest:
		requested := request.RequestedIPAddress()
		if requested == nil {
			requested = request.ClientIPAddr
		}
		if requested.Equal(c.V4.Address.Addr().AsSlice()) {
			return dhcpv4.MessageTypeAck
		}
		return dhcpv4.MessageTypeNak
	}
	return dhcpv4.MessageTypeNone
}

// fill4 adds the NIC's settings to a reply.
func (c *NICConfig) fill4(reply, request *dhcpv4.DHCPv4) {
	reply.ClientIPAddr = request.ClientIPAddr
	reply.UpdateOption(dhcpv4.OptSubnetMask(net.CIDRMask(c.V4.Address.Bits(), 32)))
	reply.UpdateOption(dhcpv4.OptGeneric(dhcpv4.OptionInterfaceMTU, bigEndian(uint16(c.MTU))))
	reply.UpdateOption(dhcpv4.OptHostName(c.Hostname))
	reply.UpdateOption(dhcpv4.OptDNS(c.V4.Gateway.AsSlice()))
	reply.UpdateOption(dhcpv4.OptDomainName(c.Search[0]))
	dhcpv4.WithDomainSearchList(c.Search...)(reply)
	if c.V4.Default {
		reply.UpdateOption(dhcpv4.OptRouter(c.V4.Gateway.AsSlice()))
	}

	if request.MessageType() != dhcpv4.MessageTypeInform {
		reply.YourIPAddr = c.V4.Address.Addr().AsSlice()
		reply.UpdateOption(dhcpv4.OptIPAddressLeaseTime(leaseTime))
		reply.UpdateOption(dhcpv4.OptRenewTimeValue(renewTime))
		reply.UpdateOption(dhcpv4.OptRebindingTimeValue(rebindTime))
	}
}
