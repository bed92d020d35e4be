package arp

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// Reply returns the ARP reply or neighbor advertisement that answers frame, or nil if frame is not
// a request for ip.
func Reply(frame []byte, ip netip.Addr, mac datapath.MAC) []byte {
	if len(frame) < ethernetSize {
		return nil
	}

	requester, packet := datapath.MAC(frame[sourceMACAt:]), frame[ethernetSize:]
	switch binary.BigEndian.Uint16(frame[etherTypeAt:]) {
	case unix.ETH_P_ARP:
		return replyToARP(packet, requester, ip, mac)
	case unix.ETH_P_IPV6:
		return replyToNDP(packet, requester, ip, mac)
	}
	return nil
}

func replyToARP(packet []byte, requester datapath.MAC, ip netip.Addr, mac datapath.MAC) []byte {
	if len(packet) < arpSize || packet[arpOperationAt] != arpRequest {
		return nil
	}
	isGratuitous := ipv4At(packet, arpSenderIPAt) == ip
	if ipv4At(packet, arpTargetIPAt) != ip || isGratuitous {
		return nil
	}

	senderMACAndIP := packet[arpSenderMACAt : arpSenderIPAt+4]
	return slices.Concat(ethernetHeader(requester, mac, unix.ETH_P_ARP), arpHeader(arpReply),
		mac[:], ip.AsSlice(), senderMACAndIP)
}

// replyToNDP follows RFC 4861, sections 7.1.1 and 7.2.4.
func replyToNDP(packet []byte, requester datapath.MAC, ip netip.Addr, mac datapath.MAC) []byte {
	message, ok := ndpMessage(packet, solicitation)
	if !ok || packet[hopLimitAt] != ndpHopLimit || ipv6At(message, ndpTargetAt) != ip {
		return nil
	}

	from := ipv6At(packet, sourceIPAt)
	if from == netip.IPv6Unspecified() { // a duplicate address probe
		frame, _ := Announcement(ip, mac)
		return frame
	}
	return ndpFrame(requester, mac, ip.As16(), from.As16(), ndpAdvertisement(ip, mac, flagSolicited|flagOverride))
}
