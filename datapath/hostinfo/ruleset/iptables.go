package ruleset

import (
	"encoding/binary"
	"slices"
)

// match is an iptables match extension. info is its struct from linux/netfilter/xt_NAME.h.
type match struct {
	name     string
	revision uint32
	info     []byte
}

// statelessMatches only read the packet. Any other match may keep state, as `recent` does.
var statelessMatches = []string{
	"addrtype", "cgroup", "comment", "conntrack", "devgroup", "dscp", "icmp", "iprange", "length",
	"mac", "mark", "multiport", "owner", "physdev", "pkttype", "policy", "rpfilter", "set", "state",
	"tcp", "tos", "ttl", "udp",
}

func decodeMatch(m match) expression {
	switch {
	case slices.Contains(statelessMatches, m.name):
		return m
	case slices.Contains([]string{"limit", "hashlimit", "connlimit", "recent", "quota"}, m.name):
		return limits
	}
	return unsupported(m.name)
}

// decodeTarget returns the expression for an iptables target extension, or nil if it has no effect.
func decodeTarget(name string, info []byte) expression {
	const notrack = 1 // XT_CT_NOTRACK
	switch {
	case name == "REJECT":
		return drops
	case name == "LOG" || name == "NFLOG":
		return logs
	case name == "NOTRACK",
		name == "CT" && len(info) >= 2 && binary.NativeEndian.Uint16(info)&notrack != 0:
		return nil
	}
	return unsupported(name)
}

func (m match) u16(at int) uint16 { return binary.NativeEndian.Uint16(m.info[at:]) }
func (m match) u32(at int) uint32 { return binary.NativeEndian.Uint32(m.info[at:]) }

func (m match) eval(p packet, _ *registers) tristate {
	isMatch := func(name string, revision uint32, size int) bool {
		return m.name == name && m.revision == revision && len(m.info) >= size
	}
	switch {
	case m.name == "comment":
		return yes
	case isMatch("udp", 0, 9):
		return m.udp(p)
	case isMatch("multiport", 1, 48):
		return m.multiport(p)
	case isMatch("addrtype", 1, 8):
		return m.addrtype(p)
	case (isMatch("conntrack", 2, 152) || isMatch("conntrack", 3, 152)) && p.at.untracked:
		return m.conntrack()
	case isMatch("mark", 1, 9) && !p.at.incoming:
		return tristateOf(m.u32(0) == 0).invertedIf(m.info[8] != 0)
	}
	return maybe
}

func (m match) udp(p packet) tristate {
	const invertSource, invertDestination = 1, 2
	source := maybe
	if m.u16(0) == 0 && m.u16(2) == 0xffff {
		source = yes
	}
	destination := tristateOf(m.u16(4) <= p.Port && p.Port <= m.u16(6))
	return min(source.invertedIf(m.info[8]&invertSource != 0),
		destination.invertedIf(m.info[8]&invertDestination != 0))
}

func (m match) multiport(p packet) tristate {
	const destination, maxPorts = 1, 15            // XT_MULTIPORT_DESTINATION, XT_MULTI_PORTS
	const ports, startsRange, inverted = 2, 32, 47 // offsets
	if m.info[0] != destination {
		return maybe
	}
	listed := false
	for i := 0; i < min(int(m.info[1]), maxPorts); i++ {
		low := m.u16(ports + 2*i)
		if m.info[startsRange+i] != 0 {
			i++
		}
		listed = listed || low <= p.Port && p.Port <= m.u16(ports+2*i)
	}
	return tristateOf(listed).invertedIf(m.info[inverted] != 0)
}

func (m match) addrtype(p packet) tristate {
	const invertSource, invertDestination = 1, 2
	flags := m.u32(4)
	if flags&^(invertSource|invertDestination) != 0 { // limited to an interface
		return maybe
	}
	has := func(types uint16, source bool, invert uint32) tristate {
		if types == 0 {
			return yes
		}
		return tristateOf(types&(1<<p.addressType(source)) != 0).invertedIf(flags&invert != 0)
	}
	return min(has(m.u16(0), true, invertSource), has(m.u16(2), false, invertDestination))
}

// conntrack evaluates the match for an untracked packet, which only a state can match.
func (m match) conntrack() tristate {
	const flags, invertFlags, states = 146, 148, 150 // offsets
	const byState, untracked = 1, 1 << 8             // XT_CONNTRACK_STATE, XT_CONNTRACK_STATE_UNTRACKED
	if m.u16(flags)&byState == 0 {
		return no
	}
	return tristateOf(m.u16(states)&untracked != 0).invertedIf(m.u16(invertFlags)&byState != 0)
}
