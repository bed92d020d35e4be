package ruleset

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// match is an iptables match extension. info is its struct from linux/netfilter/xt_NAME.h.
type match struct {
	name     string
	revision uint32
	info     []byte
}

// statelessMatches only read the packet. Any other match may keep state, as `recent` does.
var statelessMatches = []string{
	"addrtype", "cgroup", "conntrack", "devgroup", "dscp", "icmp", "icmp6", "iprange", "length",
	"mac", "mark", "multiport", "owner", "physdev", "pkttype", "policy", "rpfilter", "set", "state",
	"tcp", "tos", "ttl", "udp",
}

var limitingMatches = []string{"limit", "hashlimit", "connlimit", "recent", "quota"}

// decodeMatch returns the expression for an iptables match extension, or nil if it has no effect.
func decodeMatch(m match) expression {
	switch {
	case m.name == "comment":
		return nil
	case slices.Contains(statelessMatches, m.name):
		return m
	case slices.Contains(limitingMatches, m.name):
		return limits
	}
	return unsupported(m.name)
}

// decodeTarget returns the action for an iptables target extension.
func decodeTarget(name string, info []byte) action {
	const flagNotrack = 1 // XT_CT_NOTRACK

	switch name {
	case "REJECT":
		return drops
	case "LOG", "NFLOG":
		return logs
	case "NFQUEUE":
		return queues(name)
	case "NOTRACK":
		return untracks
	case "CT":
		if len(info) >= 2 && binary.NativeEndian.Uint16(info)&flagNotrack != 0 {
			return untracks
		}
	}
	return unsupported(name)
}

func (m match) u16(at int) uint16 { return binary.NativeEndian.Uint16(m.info[at:]) }
func (m match) u32(at int) uint32 { return binary.NativeEndian.Uint32(m.info[at:]) }

// is reports whether m is a revision of a match, with a struct of at least size bytes.
func (m match) is(name string, revision uint32, size int) bool {
	return m.name == name && m.revision == revision && len(m.info) >= size
}

// The sizes that the structs of matches must have, up to the last field that is read.
const (
	udpInfoSize       = 9
	tcpInfoSize       = 12
	icmpInfoSize      = 4
	multiportInfoSize = 48
	addrtypeInfoSize  = 8
	conntrackInfoSize = 152
	markInfoSize      = 9
	iprangeInfoSize   = 65
)

func (m match) eval(p *packet, _ *registers) tristate {
	switch {
	case m.is("udp", 0, udpInfoSize) && p.protocol == unix.IPPROTO_UDP:
		return m.udp(p)
	case m.is("tcp", 0, tcpInfoSize) && p.protocol == unix.IPPROTO_TCP:
		return m.tcp(p)
	case m.is("icmp", 0, icmpInfoSize) && p.protocol == unix.IPPROTO_ICMP,
		m.is("icmp6", 0, icmpInfoSize) && p.protocol == unix.IPPROTO_ICMPV6:
		return m.icmp(p)
	case m.is("multiport", 1, multiportInfoSize):
		return m.multiport(p)
	case m.is("addrtype", 1, addrtypeInfoSize):
		return m.addrtype(p)
	case m.is("conntrack", 2, conntrackInfoSize) && p.state != stateUnknown,
		m.is("conntrack", 3, conntrackInfoSize) && p.state != stateUnknown:
		return m.conntrack(p)
	case m.is("mark", 1, markInfoSize) && p.unmarked:
		return m.zeroMark()
	case m.is("iprange", 1, iprangeInfoSize) && p.isNow:
		return m.addrRange(p)
	case m.isPlainSet():
		return m.inSet(p)
	}
	return maybe
}

// zeroMark evaluates the mark match for a packet whose mark is 0.
func (m match) zeroMark() tristate {
	const mark, inverted = 0, 8 // offsets
	return tristateOf(m.u32(mark) == 0).invertedIf(m.info[inverted] != 0)
}

// Flags of the udp, tcp and addrtype matches.
const invertSource, invertDestination = 1, 2

func (m match) udp(p *packet) tristate {
	const invertFlags = 8 // offset
	return m.portRanges(p, m.info[invertFlags])
}

func (m match) tcp(p *packet) tristate {
	const option, flagMask, flagValues, invertFlags = 8, 9, 10, 11 // offsets
	const invertTCPFlags = 4                                       // XT_TCP_INV_FLAGS

	ports := m.portRanges(p, m.info[invertFlags])
	if p.isSYN && m.info[option] == 0 {
		hasFlags := tristateOf(m.info[flagMask]&flagSYN == m.info[flagValues])
		return min(ports, hasFlags.invertedIf(m.info[invertFlags]&invertTCPFlags != 0))
	}
	checksOnlyPorts := m.info[option] == 0 && m.info[flagMask] == 0 &&
		m.info[invertFlags]&^(invertSource|invertDestination) == 0
	if !checksOnlyPorts {
		return min(ports, maybe)
	}
	return ports
}

// portRanges evaluates the two ranges with which the udp and tcp matches begin.
func (m match) portRanges(p *packet, invertFlags byte) tristate {
	const firstSource, lastSource, firstDestination, lastDestination = 0, 2, 4, 6 // offsets

	source := maybe
	if m.u16(firstSource) == 0 && m.u16(lastSource) == 0xffff {
		source = yes
	} else if p.sourcePort != 0 {
		source = tristateOf(m.u16(firstSource) <= p.sourcePort && p.sourcePort <= m.u16(lastSource))
	}
	destination := p.portWithin(m.u16(firstDestination), m.u16(lastDestination))

	return min(source.invertedIf(invertFlags&invertSource != 0),
		destination.invertedIf(invertFlags&invertDestination != 0))
}

func (m match) icmp(p *packet) tristate {
	const icmpType, firstCode, inverted = 0, 1, 3 // offsets

	isAnyType := p.protocol == unix.IPPROTO_ICMP && m.info[icmpType] == 0xff
	isEchoRequest := m.info[icmpType] == echoRequestTypes[p.protocol] && m.info[firstCode] == 0
	return tristateOf(isAnyType || isEchoRequest).invertedIf(m.info[inverted] != 0)
}

func (m match) multiport(p *packet) tristate {
	const kind, count, ports, startsRange, inverted = 0, 1, 2, 32, 47 // offsets
	const byDestination, maxPorts = 1, 15                             // XT_MULTIPORT_DESTINATION, XT_MULTI_PORTS
	if m.info[kind] != byDestination {
		return maybe
	}

	listed := no
	for i := 0; i < min(int(m.info[count]), maxPorts); i++ {
		first := m.u16(ports + 2*i)
		if m.info[startsRange+i] != 0 {
			i++
		}
		last := m.u16(ports + 2*i)
		listed = max(listed, p.portWithin(first, last))
	}
	return listed.invertedIf(m.info[inverted] != 0)
}

func (m match) addrtype(p *packet) tristate {
	const sourceTypes, destinationTypes, flags = 0, 2, 4 // offsets
	if m.u32(flags)&^(invertSource|invertDestination) != 0 {
		return maybe // limited to an interface
	}

	isOneOf := func(addressType uint32, types uint16, invertFlag uint32) tristate {
		if types == 0 {
			return yes
		}
		return tristateOf(types&(1<<addressType) != 0).invertedIf(m.u32(flags)&invertFlag != 0)
	}
	return min(isOneOf(p.addressType(true), m.u16(sourceTypes), invertSource),
		isOneOf(p.addressType(false), m.u16(destinationTypes), invertDestination))
}

func (m match) conntrack(p *packet) tristate {
	const flags, invertFlags, states = 146, 148, 150          // offsets
	const byState, stateAlias = 1, 1 << 13                    // XT_CONNTRACK_STATE; set by `-m state`
	const isNew, isDNAT, isUntracked = 1 << 3, 1 << 7, 1 << 8 // XT_CONNTRACK_STATE_*
	const firstPort, lastPort = 140, 156                      // offsets of --ctorigdstport
	const byPort, byDirection = 1 << 9, 1 << 12               // XT_CONNTRACK_ORIGDST_PORT, XT_CONNTRACK_DIRECTION

	checksState := m.u16(flags)&byState != 0
	hasState := func(bits uint16) tristate {
		return tristateOf(m.u16(states)&bits != 0).invertedIf(m.u16(invertFlags)&byState != 0)
	}

	// Without a connection, the kernel looks at nothing but the state.
	if p.state == stateUntracked {
		return min(tristateOf(checksState), hasState(isUntracked))
	}

	result, modeled := yes, uint16(byState|stateAlias)
	if p.originalPort != 0 && m.revision == 3 && len(m.info) >= lastPort+2 {
		modeled |= byPort | byDirection
		isListed := tristateOf(m.u16(firstPort) <= p.originalPort && p.originalPort <= m.u16(lastPort))
		result = min(tristateOf(m.u16(invertFlags)&byDirection == 0), // only --ctdir REPLY sets it
			max(tristateOf(m.u16(flags)&byPort == 0), isListed.invertedIf(m.u16(invertFlags)&byPort != 0)))
	}
	if m.u16(flags)&^modeled != 0 {
		result = min(result, maybe)
	}
	if !checksState {
		return result
	}
	if p.dnat {
		return min(result, hasState(isNew|isDNAT))
	}
	return min(result, hasState(isNew))
}
