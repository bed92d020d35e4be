// Package arp builds and parses ARP (RFC 826) and IPv6 neighbour discovery (RFC 4861) frames.
package arp

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

var (
	broadcast = datapath.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	allNodes  = datapath.MAC{0x33, 0x33, 0, 0, 0, 1} // of ff02::1
)

const (
	headerSize = 14 // Ethernet header
	ipv6Size   = 40 // IPv6 header

	solicitation, advertisement = 135, 136 // ICMPv6 types
)

// Announcement returns a frame that announces ip at mac, and its destination. The frame is a
// gratuitous ARP request (RFC 5227) or an unsolicited neighbour advertisement with the override
// flag (RFC 4861, section 4.4).
func Announcement(ip netip.Addr, mac datapath.MAC) (frame []byte, to datapath.MAC) {
	if ip.Is4() {
		return request(mac, ip, ip), broadcast
	}
	const override = 0x20
	from, all := ip.As16(), netip.MustParseAddr("ff02::1").As16()
	body := append([]byte{advertisement, 0, 0, 0, override, 0, 0, 0}, from[:]...)
	body = append(append(body, 2, 1), mac[:]...) // target link-layer address
	return message(allNodes, mac, from, all, body), allNodes
}

// Request returns an ARP request or neighbour solicitation for ip. If from is invalid, the frame is
// a duplicate address probe (RFC 5227, section 2.1.1; RFC 4862, section 5.4.2).
func Request(ip, from netip.Addr, mac datapath.MAC) []byte {
	if ip.Is4() {
		if !from.IsValid() {
			from = netip.IPv4Unspecified()
		}
		return request(mac, from, ip)
	}
	target := ip.As16()
	end := [3]byte(target[13:])
	group := [16]byte{0xff, 2, 11: 1, 12: 0xff, end[0], end[1], end[2]} // RFC 4291, section 2.7.1
	body := append([]byte{solicitation, 0, 0, 0, 0, 0, 0, 0}, target[:]...)
	if from.IsValid() {
		body = append(append(body, 1, 1), mac[:]...) // source link-layer address
	} else {
		from = netip.IPv6Unspecified()
	}
	return message(datapath.MAC{0x33, 0x33, 0xff, end[0], end[1], end[2]}, mac, from.As16(), group,
		body)
}

// request builds an ARP request.
func request(mac datapath.MAC, from, target netip.Addr) []byte {
	b := ethernet(broadcast, mac, unix.ETH_P_ARP)
	b = append(b, 0, 1, 8, 0, 6, 4, 0, 1) // Ethernet, IPv4, request
	b = append(append(b, mac[:]...), from.AsSlice()...)
	return append(append(b, make([]byte, 6)...), target.AsSlice()...)
}

func ethernet(to, from datapath.MAC, proto uint16) []byte {
	return binary.BigEndian.AppendUint16(append(to[:len(to):len(to)], from[:]...), proto)
}

// message builds a neighbour discovery frame.
func message(toMAC, fromMAC datapath.MAC, from, to [16]byte, body []byte) []byte {
	size := byte(len(body))
	binary.BigEndian.PutUint16(body[2:], TransportChecksum(netip.AddrFrom16(from),
		netip.AddrFrom16(to), unix.IPPROTO_ICMPV6, body))
	b := append(ethernet(toMAC, fromMAC, unix.ETH_P_IPV6), 0x60, 0, 0, 0, 0, size,
		unix.IPPROTO_ICMPV6, 255)
	return append(append(append(b, from[:]...), to[:]...), body...)
}

// maxFrame is how many bytes of a frame the filters accept, which is all that Read and Reply need.
const maxFrame = 128

var (
	etherType  = sockfilter.Uint16(12)
	nextHeader = sockfilter.Uint8(headerSize + 6)
	icmpType   = sockfilter.Uint8(headerSize + ipv6Size)
)

// Filter selects ARP and neighbor advertisements from Ethernet frames.
var Filter = sockfilter.Accept(maxFrame,
	sockfilter.All{etherType.Is(unix.ETH_P_ARP)},
	sockfilter.All{etherType.Is(unix.ETH_P_IPV6), nextHeader.Is(unix.IPPROTO_ICMPV6), icmpType.Is(advertisement)},
)

// Read returns the address that a frame's sender claims, if any.
func Read(b []byte) (a datapath.Announced, ok bool) {
	if len(b) < headerSize {
		return a, false
	}
	switch binary.BigEndian.Uint16(b[12:]) {
	case unix.ETH_P_ARP: // a request for the sender's own address is gratuitous (RFC 5227, section 3)
		if b = b[headerSize:]; len(b) < 28 {
			return a, false
		}
		a.MAC, a.IP = datapath.MAC(b[8:14]), netip.AddrFrom4([4]byte(b[14:18]))
		a.Unsolicited = a.IP == netip.AddrFrom4([4]byte(b[24:28]))
	case unix.ETH_P_IPV6: // RFC 4861, section 4.4
		const solicited = 0x40
		if len(b) < headerSize+ipv6Size+24 || b[20] != unix.IPPROTO_ICMPV6 ||
			b[headerSize+ipv6Size] != advertisement {
			return a, false
		}
		a.MAC, b = datapath.MAC(b[6:12]), b[headerSize+ipv6Size:]
		a.IP, a.Unsolicited = netip.AddrFrom16([16]byte(b[8:24])), b[4]&solicited == 0
	}
	return a, a.IP.IsValid()
}

// Checksum returns the Internet checksum (RFC 1071) of b, whose length must be even.
func Checksum(b []byte) uint16 {
	var sum uint32
	for i := 0; i < len(b); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(b[i:]))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// TransportChecksum returns the TCP, UDP or ICMPv6 checksum of b and its pseudo-header. The length
// of b must be even.
func TransportChecksum(from, to netip.Addr, proto byte, b []byte) uint16 {
	pseudo := append(from.AsSlice(), to.AsSlice()...)
	pseudo = binary.BigEndian.AppendUint32(pseudo, uint32(len(b)))
	pseudo = append(pseudo, 0, 0, 0, proto)
	return Checksum(append(pseudo, b...))
}
