//go:build linux

package dhcp

import (
	"math"
	"net/netip"

	"github.com/insomniacslk/dhcp/rfc1035label"
	"golang.org/x/sys/unix"
)

// Types of neighbor discovery options (RFC 4861, section 4.6; RFC 8106).
const (
	optionLinkAddress = 1
	optionPrefix      = 3
	optionMTU         = 5
	optionDNSServers  = 25
	optionSearchList  = 31
)

const (
	flagManaged, flagOtherConfig = 0x80, 0x40 // of an advertisement
	flagOnLink                   = 0x80       // of a prefix
)

// advertisement returns a router advertisement (RFC 4861, section 4.2; RFC 8106). It directs the
// guest to DHCPv6, because the source guard would drop a SLAAC address.
func (c *NICConfig) advertisement() []byte {
	var routerLifetime uint16 // in seconds, like lifetime
	if c.V6.Default {
		routerLifetime = math.MaxUint16 // RFC 8319
	}
	lifetime := uint32(leaseTime.Seconds())
	subnet := c.V6.Address.Masked()
	search := &rfc1035label.Labels{Labels: c.Search}

	// The zeros are reserved or unspecified fields.
	body := bigEndian(
		[]byte{routerAdvertisement, 0, 0, 0, 0, flagManaged | flagOtherConfig}, routerLifetime, uint64(0),
		option(optionLinkAddress, c.GatewayMAC),
		option(optionMTU, uint16(0), uint32(c.MTU)),
		option(optionPrefix, []byte{byte(subnet.Bits()), flagOnLink}, lifetime, lifetime, uint32(0),
			subnet.Addr().As16()),
		option(optionDNSServers, uint16(0), lifetime, c.V6.Gateway.As16()),
		option(optionSearchList, uint16(0), lifetime, search.ToBytes()),
	)
	return c.frame(c.GatewayMAC.LinkLocal(), netip.IPv6LinkLocalAllNodes(), unix.IPPROTO_ICMPV6, icmpChecksumAt, body)
}

// option encodes a neighbor discovery option, padded to a multiple of 8 bytes.
func option(kind byte, parts ...any) []byte {
	const headerSize, unit = 2, 8
	value := bigEndian(parts...)
	units := (headerSize + len(value) + unit - 1) / unit

	b := make([]byte, units*unit)
	b[0], b[1] = kind, byte(units)
	copy(b[headerSize:], value)
	return b
}
