package arp

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// NeighborFilter selects neighbor solicitations and advertisements from IPv6 Ethernet frames.
var NeighborFilter = sockfilter.Accept(maxFrame,
	sockfilter.All{nextHeader.Is(unix.IPPROTO_ICMPV6), icmpType.Is(solicitation, advertisement)},
)

// Reply returns the ARP reply or neighbour advertisement that answers frame, or nil if frame is not
// a request for ip.
func Reply(frame []byte, ip netip.Addr, mac datapath.MAC) []byte {
	if len(frame) < headerSize {
		return nil
	}
	requester, b := datapath.MAC(frame[6:12]), frame[headerSize:]
	switch binary.BigEndian.Uint16(frame[12:]) {
	case unix.ETH_P_ARP:
		if len(b) < 28 || b[7] != 1 || netip.AddrFrom4([4]byte(b[24:])) != ip ||
			netip.AddrFrom4([4]byte(b[14:])) == ip {
			return nil
		}
		out := append(ethernet(requester, mac, unix.ETH_P_ARP), 0, 1, 8, 0, 6, 4, 0, 2) // a reply
		return append(append(append(out, mac[:]...), ip.AsSlice()...), b[8:18]...)
	case unix.ETH_P_IPV6: // RFC 4861, sections 7.1.1 and 7.2.4
		if len(b) < ipv6Size+24 || b[6] != unix.IPPROTO_ICMPV6 || b[7] != 255 ||
			b[ipv6Size] != solicitation || netip.AddrFrom16([16]byte(b[ipv6Size+8:])) != ip {
			return nil
		}
		from := [16]byte(b[8:])
		if from == [16]byte{} {
			out, _ := Announcement(ip, mac)
			return out
		}
		const solicitedOverride = 0x60
		body := append([]byte{advertisement, 0, 0, 0, solicitedOverride, 0, 0, 0}, ip.AsSlice()...)
		return message(requester, mac, ip.As16(), from, append(append(body, 2, 1), mac[:]...))
	}
	return nil
}
