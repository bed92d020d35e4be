//go:build linux

package dhcp

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

const (
	ethernetSize, ipv4Size, ipv6Size, udpSize = 14, 20, 40, 8 // header sizes in bytes

	maxFrame = ethernetSize + 1500 // longer requests are ignored
	hopLimit = 255

	serverPort4, clientPort4                = 67, 68
	serverPort6, clientPort6                = 547, 546
	routerSolicitation, routerAdvertisement = 133, 134
)

// requestFilter accepts the Ethernet frames that may be DHCP or DHCPv6 requests or router
// solicitations.
func requestFilter() sockfilter.Program {
	const ip, payload4, payload6 = ethernetSize, ethernetSize + ipv4Size, ethernetSize + ipv6Size // offsets
	isIPv4, isIPv6 := sockfilter.Uint16(12).Is(unix.ETH_P_IP), sockfilter.Uint16(12).Is(unix.ETH_P_IPV6)
	protocol4, protocol6 := sockfilter.Uint8(ip+9), sockfilter.Uint8(ip+6)
	port4, port6 := sockfilter.Uint16(payload4+2), sockfilter.Uint16(payload6+2)
	icmpType := sockfilter.Uint8(payload6)

	return sockfilter.Accept(maxFrame,
		sockfilter.All{isIPv4, protocol4.Is(unix.IPPROTO_UDP), port4.Is(serverPort4)},
		sockfilter.All{isIPv6, protocol6.Is(unix.IPPROTO_UDP), port6.Is(serverPort6)},
		sockfilter.All{isIPv6, protocol6.Is(unix.IPPROTO_ICMPV6), icmpType.Is(routerSolicitation)},
	)
}

// packet is a UDP datagram or a router solicitation.
type packet struct {
	mac            datapath.MAC
	from           netip.Addr
	port           uint16 // destination port
	body           []byte
	solicitsRouter bool
}

// parse parses a frame that has no IP options or extension headers. It does not verify checksums,
// because guests offload them to the tap.
func parse(frame []byte) (p packet, ok bool) {
	if len(frame) < ethernetSize+ipv6Size+udpSize {
		return p, false
	}
	p.mac = datapath.MAC(frame[6:])
	var proto byte
	b := frame[ethernetSize:]
	switch t := binary.BigEndian.Uint16(frame[12:]); {
	case t == unix.ETH_P_IP && b[0] == 0x45:
		proto, p.from, b = b[9], netip.AddrFrom4([4]byte(b[12:])), b[ipv4Size:]
	case t == unix.ETH_P_IPV6:
		proto, p.from, b = b[6], netip.AddrFrom16([16]byte(b[8:])), b[ipv6Size:]
		p.solicitsRouter = proto == unix.IPPROTO_ICMPV6 && b[0] == routerSolicitation
	}
	size := int(binary.BigEndian.Uint16(b[4:]))
	if proto != unix.IPPROTO_UDP || size < udpSize || size > len(b) {
		return p, p.solicitsRouter
	}
	p.port, p.body = binary.BigEndian.Uint16(b[2:]), b[udpSize:size]
	return p, true
}

// bigEndian concatenates integers and bytes in network byte order.
func bigEndian(parts ...any) (b []byte) {
	for _, p := range parts {
		b, _ = binary.Append(b, binary.BigEndian, p)
	}
	return b
}

// datagram returns a UDP frame from the gateway to the NIC.
func (c *NICConfig) datagram(from, to netip.AddrPort, body []byte) []byte {
	return c.frame(from.Addr(), to.Addr(), unix.IPPROTO_UDP, 6,
		bigEndian(from.Port(), to.Port(), uint16(udpSize+len(body)), uint16(0), body))
}

// frame returns an IP frame from the gateway to the NIC. It writes the transport checksum into body
// at offset checksumAt.
func (c *NICConfig) frame(from, to netip.Addr, proto byte, checksumAt int, body []byte) []byte {
	addrs, size := slices.Concat(from.AsSlice(), to.AsSlice()), uint16(len(body))
	sum := arp.Checksum(bigEndian(addrs, uint16(proto), size, body, make([]byte, size%2)))
	binary.BigEndian.PutUint16(body[checksumAt:], cmp.Or(sum, 0xffff))
	if from.Is6() {
		return bigEndian(c.MAC, c.GatewayMAC, uint16(unix.ETH_P_IPV6), uint32(6<<28), size,
			[]byte{proto, hopLimit}, addrs, body)
	}
	header := bigEndian(uint16(0x4500), ipv4Size+size, uint32(0), []byte{hopLimit, proto, 0, 0}, addrs)
	binary.BigEndian.PutUint16(header[10:], arp.Checksum(header))
	return bigEndian(c.MAC, c.GatewayMAC, uint16(unix.ETH_P_IP), header, body)
}
