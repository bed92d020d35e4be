package ruleset

import (
	"math"
	"net/netip"

	"golang.org/x/sys/unix"
)

// packet is what all packets of a flow have in common when they pass a base chain. They have neither
// IP options nor extension headers, and are not fragments.
type packet struct {
	at base

	family              byte       // unix.NFPROTO_IPV4 or unix.NFPROTO_IPV6
	protocol            byte       // ICMP packets are echo requests
	source, destination netip.Addr // each is invalid if unknown
	port                uint16     // the destination port
	anyPort             bool       // port is unknown

	sourcePort, originalPort uint16 // each is 0 if unknown; the second is port before DNAT

	in, out  link
	state    connState
	dnat     bool // its destination has been translated
	unmarked bool // its mark is known to be 0

	isTransit bool // neither address is the host's
	isSYN     bool // it opens a TCP connection

	isNow  bool // it passes now, so the elements of sets that change by themselves count
	ipsets ipsets
}

// connState is the conntrack state of a packet.
type connState int

const (
	stateUnknown connState = iota
	stateUntracked
	stateNew
)

// link is an interface. A value without data is not modeled.
type link struct {
	name, index value
	isLoopback  bool // set only for the host's packets to its own published ports
}

func exactLink(name string, index int32) link {
	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, name)
	return link{name: exact(padded), index: exact32(uint32(index))}
}

// linkWithPrefix returns any interface whose name starts with prefix.
func linkWithPrefix(prefix string) link {
	name := unknown(unix.IFNAMSIZ)
	name.set(0, []byte(prefix)...)
	return link{name: name}
}

// setLink sets the interface by which a packet of the host itself arrives or leaves.
func (p *packet) setLink(l link) {
	if p.at.direction() == incoming {
		p.in = l
	} else {
		p.out = l
	}
}

// setState sets the packet's conntrack state, unless p.at sees the packet before it gets that state.
func (p *packet) setState(state connState) {
	priority := int32(priorityConntrack)
	if state == stateUntracked {
		priority = priorityRaw
	}
	if p.at.runsAfter(priority) {
		p.state = state
	}
}

func (p *packet) etherType() uint16 {
	if p.family == unix.NFPROTO_IPV6 {
		return unix.ETH_P_IPV6
	}
	return unix.ETH_P_IP
}

// networkHeader returns the IPv4 header (RFC 791) or the IPv6 header (RFC 8200).
func (p *packet) networkHeader() value {
	if p.family == unix.NFPROTO_IPV6 {
		const size, nextHeader, source, destination = 40, 6, 8, 24
		header := unknown(size)
		header.data[0], header.known[0] = 0x60, 0xf0 // version
		header.set(nextHeader, p.protocol)
		header.set(source, p.source.AsSlice()...)
		header.set(destination, p.destination.AsSlice()...)
		return header
	}

	const size, protocol, source, destination = 20, 9, 12, 16
	header := unknown(size)
	header.set(0, 0x45)                           // version and header length
	header.known[6], header.known[7] = 0x3f, 0xff // "more fragments" and the fragment offset are 0
	header.set(protocol, p.protocol)
	header.set(source, p.source.AsSlice()...)
	header.set(destination, p.destination.AsSlice()...)
	return header
}

// portWithin returns whether the destination port is in a closed interval.
func (p *packet) portWithin(first, last uint16) tristate {
	if p.anyPort && (first > 0 || last < math.MaxUint16) {
		return maybe
	}
	return tristateOf(first <= p.port && p.port <= last)
}

// echoRequestTypes holds the type of an echo request in each ICMP protocol.
var echoRequestTypes = map[byte]byte{unix.IPPROTO_ICMP: 8, unix.IPPROTO_ICMPV6: 128}

const flagSYN = 0x02

// transportHeader returns the first eight bytes of the UDP, TCP or ICMP header, and for a SYN also the flags.
func (p *packet) transportHeader() value {
	header := unknown(8)
	if p.isSYN {
		const flags, withoutECN = 13, 0x3f
		header = unknown(flags + 1)
		header.data[flags], header.known[flags] = flagSYN, withoutECN
	}
	if echoRequest, isICMP := echoRequestTypes[p.protocol]; isICMP {
		header.set(0, echoRequest, 0)
	}
	if p.sourcePort != 0 {
		header.set(0, byte(p.sourcePort>>8), byte(p.sourcePort))
	}
	if !p.anyPort {
		// In ICMP this is the checksum, which `th dport` would match only by accident.
		header.set(2, byte(p.port>>8), byte(p.port))
	}
	return header
}

// addressType returns the route type of the source or destination address.
func (p *packet) addressType(ofSource bool) uint32 {
	localDirection := incoming // in which this address is the host's
	if ofSource {
		localDirection = outgoing
	}
	if p.at.direction() == localDirection && !p.isTransit {
		return unix.RTN_LOCAL
	}
	return unix.RTN_UNICAST
}
