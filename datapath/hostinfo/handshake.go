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
	accept, reject := sockfilter.Return(handshakeSnapSize), sockfilter.Return(0)

	var program sockfilter.Program
	for _, f := range []ipFamily{ipv4, ipv6} {
		isData := f.transport(sockfilter.Uint8, tcpFlagsAt).Masked(tcpSYN | tcpRST).Is(0)
		program = append(program, sockfilter.If(f.carries(unix.IPPROTO_TCP),
			sockfilter.If(sockfilter.All{isData}, reject),
			f.rejectOtherSteps(isOutgoing),
			f.thin(t, isOutgoing),
		)...)
	}
	if isOutgoing {
		return append(program, reject...)
	}

	for _, f := range []ipFamily{ipv4, ipv6} {
		isError := f.transport(sockfilter.Uint8, 0).Is(uint32(f.unreachableType), uint32(f.timeExceeded))
		quotesTCP := f.transport(sockfilter.Uint8, icmpSize+f.protocolAt).Is(unix.IPPROTO_TCP)
		program = append(program, sockfilter.If(append(f.carries(f.icmp), isError, quotesTCP), accept)...)
	}
	return append(program, reject...)
}

// rejectOtherSteps rejects the segments with SYN or RST that are no step of the workload's own attempts.
func (f ipFamily) rejectOtherSteps(isOutgoing bool) sockfilter.Program {
	const loopbackIndex = 1
	onLoopback := sockfilter.LinkIndex().Is(loopbackIndex)
	flags := f.transport(sockfilter.Uint8, tcpFlagsAt).Masked(tcpSYN | tcpRST | tcpACK)
	rejectIf := func(conditions ...sockfilter.Condition) sockfilter.Program {
		return sockfilter.If(conditions, sockfilter.Return(0))
	}

	if isOutgoing {
		return slices.Concat(
			rejectIf(sockfilter.PacketType().IsNot(unix.PACKET_OUTGOING)),
			rejectIf(onLoopback),
			rejectIf(flags.Is(tcpSYN|tcpACK)),
		)
	}
	return slices.Concat(
		rejectIf(flags.Is(tcpSYN, tcpRST)),
		rejectIf(onLoopback, flags.Is(tcpSYN|tcpACK)),
		rejectIf(flags.Is(tcpRST|tcpACK), f.transport(sockfilter.Uint32, tcpSequenceAt).IsNot(0)),
	)
}

// thin accepts the segments that t keeps, and rejects all others. It compares only the end of an IPv6
// address, because the kernel limits the size of filters.
func (f ipFamily) thin(t thinning, isOutgoing bool) (program sockfilter.Program) {
	peerEnd, peerPortAt, localPortAt := f.sourceAt+f.addrSize, sourcePortAt, destinationPortAt
	if isOutgoing {
		peerEnd, peerPortAt, localPortAt = peerEnd+f.addrSize, destinationPortAt, sourcePortAt
	}
	keepOneIn := func(n int) sockfilter.Program {
		if n <= 1 {
			return sockfilter.Return(handshakeSnapSize)
		}
		return sockfilter.Accept(handshakeSnapSize, sockfilter.All{f.transport(sockfilter.Uint16, localPortAt).Masked(portMask(n)).Is(0)})
	}

	for peer, n := range t.peers {
		if familyOf(peer.Addr()) == f {
			isPeer := sockfilter.All{
				sockfilter.Uint32(peerEnd - 4).Is(lastWord(peer.Addr())),
				f.transport(sockfilter.Uint16, peerPortAt).Is(uint32(peer.Port())),
			}
			program = append(program, sockfilter.If(isPeer, keepOneIn(n))...)
		}
	}
	return append(program, keepOneIn(t.rest)...)
}

func lastWord(a netip.Addr) uint32 {
	b := a.As16()
	return binary.BigEndian.Uint32(b[12:])
}
