// Package arp builds and parses ARP (RFC 826) and IPv6 neighbor discovery (RFC 4861) frames.
package arp

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

var (
	broadcast = datapath.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	allNodes  = datapath.MAC{0x33, 0x33, 0, 0, 0, 1} // of ff02::1
)

// The layout of an Ethernet header.
const (
	sourceMACAt  = 6
	etherTypeAt  = 12
	ethernetSize = 14
)

// The layout of an ARP packet for IPv4 over Ethernet, and its operations.
const (
	arpOperationAt = 7 // its low byte
	arpSenderMACAt = 8
	arpSenderIPAt  = 14
	arpTargetIPAt  = 24
	arpSize        = 28

	arpRequest, arpReply = 1, 2
)

// The layout of an IPv6 header.
const (
	nextHeaderAt = 6
	hopLimitAt   = 7
	sourceIPAt   = 8
	ipv6Size     = 40
)

// The layout of a neighbor solicitation or advertisement, and its values.
const (
	ndpChecksumAt = 2
	ndpFlagsAt    = 4
	ndpTargetAt   = 8
	ndpSize       = 24 // without options

	solicitation, advertisement      = 135, 136 // ICMPv6 types
	flagSolicited, flagOverride      = 0x40, 0x20
	optionSourceMAC, optionTargetMAC = 1, 2
	ndpHopLimit                      = 255 // shows that no router has forwarded the message
)

// Announcement returns a frame that announces ip at mac, and its destination. The frame is a
// gratuitous ARP request (RFC 5227) or an unsolicited neighbor advertisement with the override
// flag (RFC 4861, section 4.4).
func Announcement(ip netip.Addr, mac datapath.MAC) (frame []byte, to datapath.MAC) {
	if ip.Is4() {
		return arpRequestFrame(mac, ip, ip), broadcast
	}
	message := ndpAdvertisement(ip, mac, flagOverride)
	return ndpFrame(allNodes, mac, ip.As16(), netip.IPv6LinkLocalAllNodes().As16(), message), allNodes
}

// Request returns an ARP request or neighbor solicitation for ip. If from is invalid, the frame is
// a duplicate address probe (RFC 5227, section 2.1.1; RFC 4862, section 5.4.2).
func Request(ip, from netip.Addr, mac datapath.MAC) []byte {
	if ip.Is4() {
		if !from.IsValid() {
			from = netip.IPv4Unspecified()
		}
		return arpRequestFrame(mac, from, ip)
	}

	target := ip.As16()
	message := append([]byte{solicitation, 0, 0, 0, 0, 0, 0, 0}, target[:]...)
	if from.IsValid() {
		message = append(message, macOption(optionSourceMAC, mac)...)
	} else {
		from = netip.IPv6Unspecified()
	}

	// The target's solicited-node multicast group (RFC 4291, section 2.7.1).
	low := [3]byte(target[13:])
	group := [16]byte{0xff, 2, 11: 1, 12: 0xff, low[0], low[1], low[2]}
	groupMAC := datapath.MAC{0x33, 0x33, 0xff, low[0], low[1], low[2]}
	return ndpFrame(groupMAC, mac, from.As16(), group, message)
}

func ethernetHeader(to, from datapath.MAC, etherType uint16) []byte {
	return binary.BigEndian.AppendUint16(slices.Concat(to[:], from[:]), etherType)
}

// arpHeader returns what precedes the addresses in an ARP packet for IPv4 over Ethernet.
func arpHeader(operation byte) []byte { return []byte{0, 1, 8, 0, 6, 4, 0, operation} }

func arpRequestFrame(mac datapath.MAC, from, target netip.Addr) []byte {
	var unknown datapath.MAC
	return slices.Concat(ethernetHeader(broadcast, mac, unix.ETH_P_ARP), arpHeader(arpRequest),
		mac[:], from.AsSlice(), unknown[:], target.AsSlice())
}

// ndpAdvertisement returns the message that says that ip is at mac.
func ndpAdvertisement(ip netip.Addr, mac datapath.MAC, flags byte) []byte {
	target := ip.As16()
	return slices.Concat([]byte{advertisement, 0, 0, 0, flags, 0, 0, 0}, target[:], macOption(optionTargetMAC, mac))
}

func macOption(kind byte, mac datapath.MAC) []byte {
	const length = 1 // in units of 8 bytes
	return append([]byte{kind, length}, mac[:]...)
}

// ndpFrame returns the frame for a neighbor discovery message, into which it writes the checksum.
func ndpFrame(toMAC, fromMAC datapath.MAC, from, to [16]byte, message []byte) []byte {
	sum := TransportChecksum(netip.AddrFrom16(from), netip.AddrFrom16(to), unix.IPPROTO_ICMPV6, message)
	binary.BigEndian.PutUint16(message[ndpChecksumAt:], sum)

	ip := []byte{0x60, 0, 0, 0, 0, byte(len(message)), unix.IPPROTO_ICMPV6, ndpHopLimit}
	return slices.Concat(ethernetHeader(toMAC, fromMAC, unix.ETH_P_IPV6), ip, from[:], to[:], message)
}
