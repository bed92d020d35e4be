package nflog

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// Packet holds the headers of a logged IPv4 or IPv6 packet.
type Packet struct {
	Prefix string // of the rule that logged it
	// SrcMAC and DstMAC are zero if the packet did not arrive in an Ethernet frame.
	SrcMAC, DstMAC datapath.MAC
	Src, Dst       netip.Addr
	Proto          uint8 // the transport protocol, after any IPv6 extension headers
	// SrcPort and DstPort are set for TCP, UDP and SCTP.
	SrcPort, DstPort uint16
	// Opens is set for a packet that can only come from a client: a TCP SYN without ACK, an SCTP
	// INIT or an ICMP echo request.
	Opens bool
	// Answers is set for a packet that can only be a response: a TCP SYN-ACK, an SCTP
	// INIT-ACK, or an ICMP echo reply or error.
	Answers bool
}

// Header sizes, in bytes.
const (
	ipv4Header = 20
	ipv6Header = 40
)

// parseIP fills in p from an IP packet, which may be truncated. It reports false for a packet that
// is malformed, and for a fragment other than the first, which has no transport header.
func (p *Packet) parseIP(b []byte) bool {
	switch {
	case len(b) >= ipv4Header && b[0]>>4 == 4:
		size := int(b[0]&0xf) * 4
		isLaterFragment := binary.BigEndian.Uint16(b[6:])&0x1fff != 0
		if size < ipv4Header || size > len(b) || isLaterFragment {
			return false
		}
		p.Src, p.Dst = netip.AddrFrom4([4]byte(b[12:])), netip.AddrFrom4([4]byte(b[16:]))
		return p.parseTransport(b[9], b[size:])
	case len(b) >= ipv6Header && b[0]>>4 == 6:
		p.Src, p.Dst = netip.AddrFrom16([16]byte(b[8:])), netip.AddrFrom16([16]byte(b[24:]))
		proto, rest, ok := skipExtensions(b[6], b[ipv6Header:])
		return ok && p.parseTransport(proto, rest)
	}
	return false
}

// skipExtensions returns the protocol and the data that follow the IPv6 extension headers (RFC
// 8200, section 4).
func skipExtensions(next uint8, b []byte) (proto uint8, rest []byte, ok bool) {
	const unit = 8 // bytes
	for isExtension(next) {
		if len(b) < unit {
			return 0, nil, false
		}

		size := (int(b[1]) + 1) * unit
		if next == unix.IPPROTO_FRAGMENT {
			if offset := binary.BigEndian.Uint16(b[2:]) >> 3; offset != 0 {
				return 0, nil, false
			}
			size = unit
		}
		if size > len(b) {
			return 0, nil, false
		}
		next, b = b[0], b[size:]
	}
	return next, b, true
}

func isExtension(proto uint8) bool {
	switch proto {
	case unix.IPPROTO_HOPOPTS, unix.IPPROTO_ROUTING, unix.IPPROTO_DSTOPTS, unix.IPPROTO_FRAGMENT:
		return true
	}
	return false
}

func (p *Packet) parseTransport(proto uint8, b []byte) bool {
	p.Proto = proto
	switch proto {
	case unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP:
		if len(b) < 4 {
			return false
		}
		p.SrcPort, p.DstPort = binary.BigEndian.Uint16(b), binary.BigEndian.Uint16(b[2:])
	}

	switch {
	case proto == unix.IPPROTO_TCP && len(b) > 13:
		const syn, rst, ack = 0x02, 0x04, 0x10
		flags := b[13] & (syn | rst | ack)
		p.Opens = flags == syn
		p.Answers = flags == syn|ack
	case proto == unix.IPPROTO_SCTP && len(b) > 12:
		const init, initAck = 1, 2
		chunkType := b[12]
		p.Opens = chunkType == init
		p.Answers = chunkType == initAck
	case proto == unix.IPPROTO_ICMP && len(b) > 0:
		const reply, unreachable, redirect, request, timeExceeded, parameterProblem = 0, 3, 5, 8, 11, 12
		t := b[0]
		p.Opens = t == request
		p.Answers = t == reply || t == unreachable || t == redirect || t == timeExceeded || t == parameterProblem
	case proto == unix.IPPROTO_ICMPV6 && len(b) > 0:
		const request, reply = 128, 129
		isError := b[0] < request
		p.Opens = b[0] == request
		p.Answers = isError || b[0] == reply
	}
	return true
}
