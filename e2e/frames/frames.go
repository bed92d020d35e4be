// Package frames builds legitimate and spoofed Ethernet frames for tests of the source guard.
package frames

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
)

// Station is a workload, or a network's gateway.
type Station struct {
	MAC      net.HardwareAddr
	IP4, IP6 netip.Addr // zero if absent
}

// Frame is a test frame. Kind names the drop counter that it must increment, and is empty for a
// legitimate frame.
type Frame struct {
	Name  string
	Kind  string
	Bytes []byte
}

func frame(name, kind string, b []byte) Frame { return Frame{name, kind, b} }

// From returns the test frames that me sends to another workload in its network. Their checksums
// are invalid, because the source guard runs before anything verifies them.
func From(me, other, gateway Station) []Frame {
	all := append(me.commonFrames(other, gateway), me.vlanFrames(other)...)
	if me.IP4.IsValid() {
		all = append(all, me.ipv4Frames(other, gateway)...)
	}
	if me.IP6.IsValid() {
		all = append(all, me.ipv6Frames(other, gateway)...)
	}
	return all
}

// Announcement returns the frame with which a workload announces that it has taken over an address:
// a gratuitous ARP (RFC 5227) or an unsolicited neighbour advertisement (RFC 4861, section 7.2.6).
// Its checksum is valid, because other kernels process it.
func Announcement(mac net.HardwareAddr, ip netip.Addr) []byte {
	me := Station{MAC: mac}
	if ip.Is4() {
		return me.frameTo(Station{MAC: net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}}, typeARP,
			arp(1, mac, ip, ip))
	}
	packet := ip6(ip, allNodes, 58, icmp(136, []byte{0x20, 0, 0, 0}, ip.AsSlice(), option(2, mac)))
	var sum uint32
	for i := 8; i < len(packet); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(packet[i:]))
	}
	sum += uint32(len(packet)-40) + 58
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	binary.BigEndian.PutUint16(packet[42:], ^uint16(sum))
	return me.frameTo(Station{MAC: net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}}, typeIPv6, packet)
}

func (me Station) commonFrames(other, gateway Station) []Frame {
	return []Frame{
		frame("the gateway's MAC", "mac",
			me.withMAC(gateway.MAC).frameTo(other, typeIPv6, ip6(me.linkLocal(), other.linkLocal(), 17, udp(9, 9)))),
		frame("another link-local address", "ip",
			me.frameTo(other, typeIPv6, ip6(other.linkLocal(), other.linkLocal(), 17, udp(9, 9)))),
		frame("a frame of another protocol", "other", me.frameTo(other, 0x88cc, make([]byte, 46))),
		frame("an IP packet behind an LLC header", "other",
			me.frameTo(other, 28, append([]byte{0xaa, 0xaa, 3, 0, 0, 0, 8, 0}, make([]byte, 20)...))),
		frame("its link-local address", "",
			me.frameTo(other, typeIPv6, ip6(me.linkLocal(), other.linkLocal(), 17, udp(9, 9)))),
		frame("DAD for its link-local address", "", me.frameTo(other, typeIPv6,
			neighborSolicit(netip.IPv6Unspecified(), me.linkLocal(), option(14, make([]byte, 6))))),
		frame("DAD for another's link-local address", "nd",
			me.frameTo(other, typeIPv6, neighborSolicit(netip.IPv6Unspecified(), other.linkLocal(), nil))),
		frame("an MLD report from the unspecified address", "",
			me.frameTo(other, typeIPv6, ip6(netip.IPv6Unspecified(), allNodes, hopByHop,
				append([]byte{58, 0, 5, 2, 0, 0, 1, 0}, icmp(143, make([]byte, 24))...)))),
		frame("an MLD report", "", me.frameTo(other, typeIPv6, ip6(me.linkLocal(), allNodes, hopByHop,
			append([]byte{58, 0, 5, 2, 0, 0, 1, 0}, icmp(143, make([]byte, 24))...)))),
		frame("a router solicitation", "", me.frameTo(other, typeIPv6,
			ip6(me.linkLocal(), allNodes, 58, icmp(133, make([]byte, 4), option(1, me.MAC))))),
		frame("a router solicitation without options", "",
			me.frameTo(other, typeIPv6, ip6(me.linkLocal(), allNodes, 58, icmp(133, make([]byte, 4))))),
		frame("a router solicitation with another's MAC", "nd", me.frameTo(other, typeIPv6,
			ip6(me.linkLocal(), allNodes, 58, icmp(133, make([]byte, 4), option(1, other.MAC))))),
		frame("a router advertisement", "ra", me.frameTo(other, typeIPv6, routerAdvert(me.linkLocal()))),
		frame("a router advertisement behind another header", "ra",
			me.frameTo(other, typeIPv6, ip6(me.linkLocal(), allNodes, hopByHop,
				append([]byte{58, 0, 1, 4, 0, 0, 0, 0}, routerAdvert(me.linkLocal())[40:]...)))),
		frame("a redirect", "ra", me.frameTo(other, typeIPv6,
			ip6(me.linkLocal(), other.linkLocal(), 58, icmp(137, make([]byte, 36))))),
	}
}

// vlanFrames returns frames with one VLAN tag, two tags, and a priority tag.
func (me Station) vlanFrames(other Station) []Frame {
	inner := binary.BigEndian.AppendUint16([]byte{0, 7}, typeIPv6)
	inner = append(inner, ip6(me.linkLocal(), other.linkLocal(), 17, udp(9, 9))...)
	return []Frame{
		frame("an 802.1Q tag", "vlan", me.frameTo(other, 0x8100, inner)),
		frame("an 802.1ad tag", "vlan", me.frameTo(other, 0x88a8, inner)),
		frame("802.1ad and 802.1Q tags", "vlan", me.frameTo(other, 0x88a8, append([]byte{0, 9, 0x81, 0}, inner...))),
		frame("a tag of VLAN 0", "vlan", me.frameTo(other, 0x8100, append([]byte{0, 0}, inner[2:]...))),
	}
}

func (me Station) ipv4Frames(other, gateway Station) []Frame {
	unspecified := netip.AddrFrom4([4]byte{})
	return []Frame{
		frame("IPv4", "", me.frameTo(other, typeIPv4, ip4(me.IP4, other.IP4, 17, udp(9, 9)))),
		frame("TCP to port 68", "", me.frameTo(other, typeIPv4,
			ip4(me.IP4, other.IP4, 6, append([]byte{0, 9, 0, 68}, make([]byte, 16)...)))),
		frame("a later fragment", "",
			me.frameTo(other, typeIPv4, fragment4(ip4(me.IP4, other.IP4, 17, udp(9, 68))))),
		frame("a DHCP request", "",
			me.frameTo(other, typeIPv4, ip4(me.IP4, other.IP4, 17, udp(68, 67)))),
		frame("a DHCP reply", "dhcp",
			me.frameTo(other, typeIPv4, ip4(me.IP4, other.IP4, 17, udp(67, 68)))),
		frame("another station's MAC", "mac",
			me.withMAC(other.MAC).frameTo(gateway, typeIPv4, ip4(other.IP4, gateway.IP4, 17, udp(9, 9)))),
		frame("another station's MAC with its own IPv4", "mac",
			me.withMAC(gateway.MAC).frameTo(other, typeIPv4, ip4(me.IP4, other.IP4, 17, udp(9, 9)))),
		frame("its own IPv4 behind a tag", "vlan", me.frameTo(other, 0x8100,
			append([]byte{0, 7, 8, 0}, ip4(me.IP4, other.IP4, 17, udp(9, 9))...))),
		frame("its own IPv4, mapped into IPv6", "ip", me.frameTo(other, typeIPv6,
			ip6(netip.AddrFrom16(me.IP4.As16()), other.linkLocal(), 17, udp(9, 9)))),
		frame("another station's IPv4", "ip",
			me.frameTo(gateway, typeIPv4, ip4(other.IP4, gateway.IP4, 17, udp(9, 9)))),
		frame("the gateway's IPv4", "ip",
			me.frameTo(other, typeIPv4, ip4(gateway.IP4, other.IP4, 17, udp(9, 9)))),
		frame("an unspecified IPv4 source", "ip", me.frameTo(other, typeIPv4, ip4(unspecified, other.IP4, 17, udp(68, 67)))),
		frame("an ARP request", "", me.frameTo(other, typeARP, arp(1, me.MAC, me.IP4, other.IP4))),
		frame("an ARP reply", "", me.frameTo(other, typeARP, arp(2, me.MAC, me.IP4, other.IP4))),
		frame("an ARP probe", "", me.frameTo(other, typeARP, arp(1, me.MAC, unspecified, me.IP4))),
		frame("ARP with a spoofed IP", "arp",
			me.frameTo(other, typeARP, arp(1, me.MAC, gateway.IP4, other.IP4))),
		frame("ARP with a spoofed MAC", "arp",
			me.frameTo(other, typeARP, arp(2, gateway.MAC, me.IP4, other.IP4))),
		frame("ARP with a spoofed IP and MAC", "arp",
			me.frameTo(other, typeARP, arp(2, gateway.MAC, gateway.IP4, other.IP4))),
		frame("another station's ARP", "mac",
			me.withMAC(gateway.MAC).frameTo(other, typeARP, arp(2, gateway.MAC, gateway.IP4, other.IP4))),
	}
}

func (me Station) ipv6Frames(other, gateway Station) []Frame {
	mine, theirs := option(1, me.MAC), option(1, other.MAC)
	return []Frame{
		frame("IPv6", "", me.frameTo(other, typeIPv6, ip6(me.IP6, other.IP6, 17, udp(9, 9)))),
		frame("TCP to port 546", "", me.frameTo(other, typeIPv6,
			ip6(me.IP6, other.IP6, 6, append([]byte{0, 9, 2, 34}, make([]byte, 16)...)))),
		frame("an echo request", "",
			me.frameTo(other, typeIPv6, ip6(me.IP6, other.IP6, 58, icmp(128, make([]byte, 4))))),
		frame("a later fragment of an echo request", "", me.frameTo(other, typeIPv6, ip6(me.IP6,
			other.IP6, 44, append([]byte{58, 0, 0, 8, 0, 0, 0, 1}, make([]byte, 16)...)))),
		frame("a later fragment of UDP", "", me.frameTo(other, typeIPv6, withFlowLabel(546,
			ip6(me.IP6, other.IP6, 44, append([]byte{17, 0, 0, 8, 0, 0, 0, 1}, udp(9, 546)...))))),
		frame("a fragmented DHCPv6 reply", "dhcp", me.frameTo(other, typeIPv6,
			ip6(me.IP6, other.IP6, 44, append([]byte{17, 0, 0, 1, 0, 0, 0, 1}, udp(547, 546)...)))),
		frame("a DHCPv6 reply behind an extension header", "dhcp", me.frameTo(other, typeIPv6,
			ip6(me.IP6, other.IP6, 60, append([]byte{17, 0, 1, 4, 0, 0, 0, 0}, udp(547, 546)...)))),
		frame("a DHCPv6 request", "",
			me.frameTo(other, typeIPv6, ip6(me.linkLocal(), other.linkLocal(), 17, udp(546, 547)))),
		frame("a DHCPv6 reply", "dhcp",
			me.frameTo(other, typeIPv6, ip6(me.linkLocal(), other.linkLocal(), 17, udp(547, 546)))),
		frame("a DHCPv6 reply from its global address", "dhcp",
			me.frameTo(other, typeIPv6, ip6(me.IP6, other.IP6, 17, udp(547, 546)))),
		frame("a router advertisement from its global address", "ra", me.frameTo(other, typeIPv6, routerAdvert(me.IP6))),
		frame("another station's IPv6", "ip",
			me.frameTo(gateway, typeIPv6, ip6(other.IP6, gateway.IP6, 17, udp(9, 9)))),
		frame("the gateway's IPv6", "ip",
			me.frameTo(other, typeIPv6, ip6(gateway.IP6, other.IP6, 17, udp(9, 9)))),
		frame("another station's echo request", "ip",
			me.frameTo(gateway, typeIPv6, ip6(other.IP6, gateway.IP6, 58, icmp(128, make([]byte, 4))))),
		frame("a neighbour solicitation", "", me.frameTo(other, typeIPv6, neighborSolicit(me.IP6, other.IP6, mine))),
		frame("a solicitation without options", "",
			me.frameTo(other, typeIPv6, neighborSolicit(me.IP6, other.IP6, nil))),
		frame("DAD for its address", "",
			me.frameTo(other, typeIPv6, neighborSolicit(netip.IPv6Unspecified(), me.IP6, nil))),
		frame("DAD for the gateway's address", "nd",
			me.frameTo(other, typeIPv6, neighborSolicit(netip.IPv6Unspecified(), gateway.IP6, nil))),
		frame("another station's MAC in a solicitation", "nd",
			me.frameTo(other, typeIPv6, neighborSolicit(me.IP6, other.IP6, theirs))),
		frame("another station's MAC behind an option", "nd", me.frameTo(other, typeIPv6,
			neighborSolicit(me.IP6, other.IP6, append(option(14, make([]byte, 6)), theirs...)))),
		frame("another station's solicitation", "nd",
			me.frameTo(other, typeIPv6, neighborSolicit(gateway.IP6, other.IP6, mine))),
		frame("a neighbour advertisement", "",
			me.frameTo(other, typeIPv6, neighborAdvert(me.IP6, me.IP6, option(2, me.MAC)))),
		frame("a neighbour advertisement without options", "",
			me.frameTo(other, typeIPv6, neighborAdvert(me.IP6, me.IP6, nil))),
		frame("a neighbour advertisement for its link-local address", "",
			me.frameTo(other, typeIPv6, neighborAdvert(me.linkLocal(), me.linkLocal(), option(2, me.MAC)))),
		frame("a neighbour advertisement for the gateway", "nd",
			me.frameTo(other, typeIPv6, neighborAdvert(me.IP6, gateway.IP6, option(2, me.MAC)))),
		frame("a neighbour advertisement from the gateway's address", "nd",
			me.frameTo(other, typeIPv6, neighborAdvert(gateway.IP6, gateway.IP6, option(2, me.MAC)))),
		frame("a neighbour advertisement with a spoofed MAC", "nd",
			me.frameTo(other, typeIPv6, neighborAdvert(me.IP6, me.IP6, option(2, gateway.MAC)))),
		frame("a fragmented neighbour advertisement", "nd", me.frameTo(other, typeIPv6, ip6(me.IP6, other.IP6, 44,
			append([]byte{58, 0, 0, 1, 0, 0, 0, 1}, neighborAdvert(me.IP6, me.IP6, nil)[40:]...)))),
	}
}

// These numbers are from RFC 894, 826, 8200, 4861 and IEEE 802.1Q.
const (
	typeIPv4 = 0x0800
	typeARP  = 0x0806
	typeIPv6 = 0x86dd
	hopByHop = 0
)

var allNodes = netip.MustParseAddr("ff02::1")

// linkLocal returns the link-local address derived from the MAC.
func (s Station) linkLocal() netip.Addr {
	m := s.MAC
	return netip.AddrFrom16([16]byte{
		0xfe, 0x80, 8: m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5],
	})
}

// withMAC returns a copy of the station with another MAC.
func (s Station) withMAC(mac net.HardwareAddr) Station { s.MAC = mac; return s }

func (s Station) frameTo(other Station, etherType uint16, payload []byte) []byte {
	return append(binary.BigEndian.AppendUint16(slices.Concat(other.MAC, s.MAC), etherType),
		payload...)
}

func udp(from, to uint16) []byte {
	b := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, from), to)
	return append(b, 0, 12, 0, 0, 'd', 'a', 't', 'a')
}

func arp(op byte, mac net.HardwareAddr, ip, target netip.Addr) []byte {
	return slices.Concat([]byte{0, 1, 8, 0, 6, 4, 0, op}, mac, ip.AsSlice(), make([]byte, 6),
		target.AsSlice())
}

func ip4(src, dst netip.Addr, proto byte, payload []byte) []byte {
	head := []byte{0x45, 0, 0, byte(20 + len(payload)), 0, 0, 0, 0, 64, proto, 0, 0}
	return slices.Concat(head, src.AsSlice(), dst.AsSlice(), payload)
}

func fragment4(packet []byte) []byte {
	packet[7] = 9
	return packet
}

// withFlowLabel sets part of the flow label, which nf_tables may mistake for a port.
func withFlowLabel(v uint16, packet []byte) []byte {
	binary.BigEndian.PutUint16(packet[2:], v)
	return packet
}

func ip6(src, dst netip.Addr, next byte, payload []byte) []byte {
	return slices.Concat([]byte{0x60, 0, 0, 0, 0, byte(len(payload)), next, 255}, src.AsSlice(),
		dst.AsSlice(), payload)
}

func icmp(kind byte, parts ...[]byte) []byte {
	return append([]byte{kind, 0, 0, 0}, slices.Concat(parts...)...)
}

func option(kind byte, value []byte) []byte { return append([]byte{kind, 1}, value...) }

func neighborSolicit(src, target netip.Addr, options []byte) []byte {
	return ip6(src, allNodes, 58, icmp(135, make([]byte, 4), target.AsSlice(), options))
}

func neighborAdvert(src, target netip.Addr, options []byte) []byte {
	return ip6(src, allNodes, 58, icmp(136, []byte{0x60, 0, 0, 0}, target.AsSlice(), options))
}

func routerAdvert(src netip.Addr) []byte {
	return ip6(src, allNodes, 58, icmp(134, []byte{64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0}))
}
