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

// Offsets of fields in their headers.
const (
	sourceMACAt, etherTypeAt                      = 6, 12
	protocol4At, checksum4At, source4At           = 9, 10, 12
	protocol6At, source6At                        = 6, 8
	destinationPortAt, udpLengthAt, udpChecksumAt = 2, 4, 6
	icmpChecksumAt                                = 2
)

// ipv4WithoutOptions is the first byte of such a header: its version and length.
const ipv4WithoutOptions = 0x45

// requestFilter accepts the Ethernet frames that may be DHCP or DHCPv6 requests or router
// solicitations.
func requestFilter() sockfilter.Program {
	var (
		etherType = sockfilter.Uint16(etherTypeAt)
		protocol4 = sockfilter.Uint8(ethernetSize + protocol4At)
		protocol6 = sockfilter.Uint8(ethernetSize + protocol6At)
		port4     = sockfilter.Uint16(ethernetSize + ipv4Size + destinationPortAt)
		port6     = sockfilter.Uint16(ethernetSize + ipv6Size + destinationPortAt)
		icmpType  = sockfilter.Uint8(ethernetSize + ipv6Size)
	)
	isIPv4, isIPv6 := etherType.Is(unix.ETH_P_IP), etherType.Is(unix.ETH_P_IPV6)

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
	p.mac = datapath.MAC(frame[sourceMACAt:])

	var proto byte
	var payload []byte
	etherType, ip := binary.BigEndian.Uint16(frame[etherTypeAt:]), frame[ethernetSize:]
	switch {
	case etherType == unix.ETH_P_IP && ip[0] == ipv4WithoutOptions:
		p.from = netip.AddrFrom4([4]byte(ip[source4At:]))
		proto, payload = ip[protocol4At], ip[ipv4Size:]
	case etherType == unix.ETH_P_IPV6:
		p.from = netip.AddrFrom16([16]byte(ip[source6At:]))
		proto, payload = ip[protocol6At], ip[ipv6Size:]
		p.solicitsRouter = proto == unix.IPPROTO_ICMPV6 && payload[0] == routerSolicitation
	}
	if proto != unix.IPPROTO_UDP {
		return p, p.solicitsRouter
	}

	size := int(binary.BigEndian.Uint16(payload[udpLengthAt:]))
	if size < udpSize || size > len(payload) {
		return p, false
	}
	p.port = binary.BigEndian.Uint16(payload[destinationPortAt:])
	p.body = payload[udpSize:size]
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
	udp := bigEndian(from.Port(), to.Port(), uint16(udpSize+len(body)), uint16(0), body)
	return c.frame(from.Addr(), to.Addr(), unix.IPPROTO_UDP, udpChecksumAt, udp)
}

// frame returns an IP frame from the gateway to the NIC. It writes the transport checksum into body
// at offset checksumAt.
func (c *NICConfig) frame(from, to netip.Addr, proto byte, checksumAt int, body []byte) []byte {
	addrs := slices.Concat(from.AsSlice(), to.AsSlice())
	size := uint16(len(body))

	padding := make([]byte, size%2)
	sum := arp.Checksum(bigEndian(addrs, uint16(proto), size, body, padding))
	binary.BigEndian.PutUint16(body[checksumAt:], cmp.Or(sum, 0xffff)) // in UDP, 0 means no checksum

	if from.Is6() {
		header := bigEndian(uint32(6<<28), size, []byte{proto, hopLimit}, addrs)
		return bigEndian(c.MAC, c.GatewayMAC, uint16(unix.ETH_P_IPV6), header, body)
	}

	header := bigEndian([]byte{ipv4WithoutOptions, 0}, ipv4Size+size, uint32(0), []byte{hopLimit, proto, 0, 0}, addrs)
	binary.BigEndian.PutUint16(header[checksum4At:], arp.Checksum(header))
	return bigEndian(c.MAC, c.GatewayMAC, uint16(unix.ETH_P_IP), header, body)
}
