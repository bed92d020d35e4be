package hostinfo

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// step is what a packet means for a connection that a workload opens. The steps are in the order in which
// they can happen.
type step int

const (
	opens    step = iota // an outgoing SYN
	accepts              // an incoming SYN-ACK
	refuses              // an incoming RST, or "port unreachable"
	rejects              // another ICMP error
	abandons             // an outgoing RST
)

// ends identifies a connection.
type ends struct{ local, peer netip.AddrPort }

// handshakePacket is a packet that opens, answers or aborts a connection.
type handshakePacket struct {
	ends
	step       step
	sequence   uint32 // of a SYN
	at         time.Time
	isLoopback bool // the workload's own kernel has sent it to itself
	isProbe    bool // it is, or quotes, a packet of heddle's
}

// handshakeSnapSize covers an ICMP error with the longest IPv4 headers, and its quote of a TCP header.
const handshakeSnapSize = 60 + icmpSize + 60 + tcpSize

// parseHandshake decodes an IP packet.
func parseHandshake(packet []byte, isOutgoing bool) (p handshakePacket, ok bool) {
	ip, ok := parseIP(packet)
	if !ok {
		return p, false
	}
	if ip.protocol == ip.family.icmp && !isOutgoing {
		return parseICMPError(ip)
	}
	if ip.protocol != unix.IPPROTO_TCP || len(ip.payload) <= tcpFlagsAt {
		return p, false
	}

	p.sequence = binary.BigEndian.Uint32(ip.payload[tcpSequenceAt:])
	p.peer, p.local = ip.ends()
	if isOutgoing {
		p.local, p.peer = p.peer, p.local
		p.isProbe = ip.ttl == datapath.ProbeTTL
	}

	switch flags := ip.payload[tcpFlagsAt] & (tcpSYN | tcpRST | tcpACK); {
	case isOutgoing && flags == tcpSYN:
		p.step = opens
	case isOutgoing && flags&tcpRST != 0:
		p.step = abandons
	case !isOutgoing && flags == tcpSYN|tcpACK:
		p.step = accepts
	case !isOutgoing && flags == tcpRST|tcpACK && p.sequence == 0: // RFC 9293, section 3.10.7.1
		p.step = refuses
	default:
		return p, false
	}
	return p, true
}

// parseICMPError decodes an ICMP message, if it ends the attempt that it quotes.
func parseICMPError(ip ipPacket) (p handshakePacket, ok bool) {
	const fragmentationNeeded = 4
	if len(ip.payload) < icmpSize {
		return p, false
	}
	kind, code := ip.payload[0], ip.payload[1]
	isUnreachable := kind == ip.family.unreachableType && !(ip.family == ipv4 && code == fragmentationNeeded)
	if !isUnreachable && kind != ip.family.timeExceeded {
		return p, false
	}

	// RFC 792 requires only eight bytes of the quoted segment.
	quoted, ok := parseIP(ip.payload[icmpSize:])
	if !ok || quoted.protocol != unix.IPPROTO_TCP {
		return p, false
	}
	if len(quoted.payload) > tcpFlagsAt && quoted.payload[tcpFlagsAt]&(tcpSYN|tcpACK) != tcpSYN {
		return p, false
	}

	p.local, p.peer = quoted.ends()
	p.step, p.isProbe = rejects, quoted.ttl == datapath.ProbeTTL
	if len(quoted.payload) >= tcpSequenceAt+4 {
		p.sequence = binary.BigEndian.Uint32(quoted.payload[tcpSequenceAt:])
	}
	if isUnreachable && code == ip.family.unreachableCode { // the client gets ECONNREFUSED
		p.step = refuses
	}
	return p, true
}

// handshakeFilter accepts the outgoing or the incoming packets that parseHandshake decodes, as far as t
// keeps them. Connections within the namespace are left out, except for their failures, which look like
// those that a rule or a missing neighbor causes.
func handshakeFilter(isOutgoing bool, t thinning) sockfilter.Program {
	const loopbackIndex = 1
	onLoopback := sockfilter.LinkIndex().Is(loopbackIndex)

	var data, errors, unwanted, rest []sockfilter.All
	for _, f := range []ipFamily{ipv4, ipv6} {
		tcp, flags := f.carries(unix.IPPROTO_TCP), f.transport(sockfilter.Uint8, tcpFlagsAt)
		segment := func(c ...sockfilter.Condition) sockfilter.All { return slices.Concat(tcp, c) }
		kind := flags.Masked(tcpSYN | tcpRST | tcpACK)

		data = append(data, segment(flags.Masked(tcpSYN|tcpRST).Is(0)))
		if isOutgoing {
			unwanted = append(unwanted, segment(kind.Is(tcpSYN|tcpACK)))
		} else {
			errors = append(errors, append(f.carries(f.icmp),
				f.transport(sockfilter.Uint8, 0).Is(uint32(f.unreachableType), uint32(f.timeExceeded)),
				f.transport(sockfilter.Uint8, icmpSize+f.protocolAt).Is(unix.IPPROTO_TCP)))
			unwanted = append(unwanted,
				segment(kind.Is(tcpSYN, tcpRST)),
				segment(kind.Is(tcpSYN|tcpACK), onLoopback),
				segment(kind.Is(tcpRST|tcpACK), f.transport(sockfilter.Uint32, tcpSequenceAt).IsNot(0)))
		}
		unwanted = append(unwanted, sockfilter.All{f.isVersion(), sockfilter.Uint8(f.protocolAt).IsNot(unix.IPPROTO_TCP)})
		rest = append(rest, slices.Concat(tcp, f.keepsOneIn(t.rest, isOutgoing)))
	}
	if isOutgoing {
		data = append(data, sockfilter.All{sockfilter.PacketType().IsNot(unix.PACKET_OUTGOING)}, sockfilter.All{onLoopback})
	}

	// Each call puts its test in front, so data is rejected after a few instructions.
	program := sockfilter.Accept(handshakeSnapSize, rest...)
	for peer, n := range t.peers {
		f := familyOf(peer.Addr())
		isPeer := f.hasPeer(peer, isOutgoing)
		program = program.Except(isPeer).Or(handshakeSnapSize, slices.Concat(isPeer, f.keepsOneIn(n, isOutgoing)))
	}
	return program.Except(unwanted...).Or(handshakeSnapSize, errors...).Except(data...)
}

// hasPeer matches the segments to or from a peer. It compares only the end of an IPv6 address, because
// the kernel limits the size of filters.
func (f ipFamily) hasPeer(peer netip.AddrPort, isOutgoing bool) sockfilter.All {
	addrEnd, portAt := f.sourceAt+f.addrSize, sourcePortAt
	if isOutgoing {
		addrEnd, portAt = addrEnd+f.addrSize, destinationPortAt
	}
	return sockfilter.All{
		sockfilter.Uint32(addrEnd - 4).Is(lastWord(peer.Addr())),
		f.isVersion(),
		f.transport(sockfilter.Uint16, portAt).Is(uint32(peer.Port())),
	}
}

func lastWord(a netip.Addr) uint32 {
	b := a.As16()
	return binary.BigEndian.Uint32(b[12:])
}

// keepsOneIn matches one connection in n, a power of two, by its local port. Linux prefers even ones.
func (f ipFamily) keepsOneIn(n int, isOutgoing bool) sockfilter.All {
	if n <= 1 {
		return nil
	}
	portAt := destinationPortAt
	if isOutgoing {
		portAt = sourcePortAt
	}
	return sockfilter.All{f.transport(sockfilter.Uint16, portAt).Masked(uint32(n-1) << 1).Is(0)}
}
