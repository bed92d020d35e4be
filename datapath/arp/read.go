package arp

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// maxFrame is how many bytes of a frame the filters accept, which is all that Read and Reply need.
const maxFrame = 128

var (
	etherType  = sockfilter.Uint16(etherTypeAt)
	nextHeader = sockfilter.Uint8(ethernetSize + nextHeaderAt)
	icmpType   = sockfilter.Uint8(ethernetSize + ipv6Size)
)

// Filter selects ARP and neighbor advertisements from Ethernet frames.
var Filter = sockfilter.Accept(maxFrame,
	sockfilter.All{etherType.Is(unix.ETH_P_ARP)},
	sockfilter.All{etherType.Is(unix.ETH_P_IPV6), nextHeader.Is(unix.IPPROTO_ICMPV6), icmpType.Is(advertisement)},
)

// NeighborFilter selects neighbor solicitations and advertisements from IPv6 Ethernet frames.
var NeighborFilter = sockfilter.Accept(maxFrame,
	sockfilter.All{nextHeader.Is(unix.IPPROTO_ICMPV6), icmpType.Is(solicitation, advertisement)},
)

// Read returns the address that a frame's sender claims, if any.
func Read(frame []byte) (claim datapath.Announced, ok bool) {
	if len(frame) < ethernetSize {
		return claim, false
	}

	packet := frame[ethernetSize:]
	switch binary.BigEndian.Uint16(frame[etherTypeAt:]) {
	case unix.ETH_P_ARP:
		if len(packet) < arpSize {
			return claim, false
		}
		claim.MAC = datapath.MAC(packet[arpSenderMACAt:])
		claim.IP = ipv4At(packet, arpSenderIPAt)
		// A request for the sender's own address is gratuitous (RFC 5227, section 3).
		claim.Unsolicited = claim.IP == ipv4At(packet, arpTargetIPAt)

	case unix.ETH_P_IPV6: // RFC 4861, section 4.4
		message, ok := ndpMessage(packet, advertisement)
		if !ok {
			return claim, false
		}
		claim.MAC = datapath.MAC(frame[sourceMACAt:])
		claim.IP = ipv6At(message, ndpTargetAt)
		claim.Unsolicited = message[ndpFlagsAt]&flagSolicited == 0
	}
	return claim, claim.IP.IsValid()
}

// ndpMessage returns the payload of an IPv6 packet if it is a neighbor discovery message of a type.
func ndpMessage(packet []byte, typ byte) (message []byte, ok bool) {
	if len(packet) < ipv6Size+ndpSize || packet[nextHeaderAt] != unix.IPPROTO_ICMPV6 || packet[ipv6Size] != typ {
		return nil, false
	}
	return packet[ipv6Size:], true
}

func ipv4At(b []byte, offset int) netip.Addr { return netip.AddrFrom4([4]byte(b[offset:])) }
func ipv6At(b []byte, offset int) netip.Addr { return netip.AddrFrom16([16]byte(b[offset:])) }
