package ruleset

import (
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Forwarding is the traffic that the host forwards between the networks' uplinks and the outside:
// egress and connections to published ports. The zero value is no traffic.
type Forwarding struct {
	Uplinks      string       // name prefix of the uplinks' host ends
	Pool4, Pool6 netip.Prefix // the pools of uplink addresses
	Outside      Link         // the interface of the default route; zero if there is none

	passesIPv4 bool // no chain blocks all published ports in IPv4
}

// forwardedFlow is a new TCP connection between an uplink and the outside.
type forwardedFlow struct {
	Forwarding
	inbound bool // to a published port; otherwise egress
}

// problems returns one problem if a forward chain blocks egress, published ports or both.
func (f Forwarding) problems(b base) []Problem {
	if f.Uplinks == "" || b.table.family == unix.NFPROTO_BRIDGE {
		return nil
	}

	var traffic []string
	var remedy Remedy
	blocksInbound := false
	for _, inbound := range []bool{false, true} {
		flow := forwardedFlow{Forwarding: f, inbound: inbound}
		result := follow(b, flow.evaluatorAt(b))
		if !result.mayPass(b) {
			blocksInbound = inbound
			traffic = append(traffic, flow.describe())
			remedy = remedy.then(allowForwarding(flow, b, result.droppedBy))
		}
	}

	if len(traffic) == 0 {
		return nil
	}
	return []Problem{{
		Chain: b.chain.String(), Traffic: strings.Join(traffic, " and "), Remedy: remedy,
		BlocksPublishedIPv4: blocksInbound && b.seesFamily(unix.NFPROTO_IPV4),
	}}
}

func (f forwardedFlow) describe() string {
	if f.inbound {
		return "connections to published ports"
	}
	return "egress from workloads"
}

// evaluatorAt returns the ruleFunc for the flow. A rule that admits some clients or published ports
// is a deliberate restriction. A rule that admits some egress is one only if it names the uplinks;
// otherwise it was written for other traffic, such as a VPN's, and is ignored.
func (f forwardedFlow) evaluatorAt(b base) ruleFunc { return f.evaluatorOf(f.packetAt(b)) }

// evaluatorOf is evaluatorAt for some of the flow's packets.
func (f forwardedFlow) evaluatorOf(p *packet) ruleFunc {
	return func(r *rule) (tristate, []action) {
		match, actions := p.evaluate(r)
		if match == maybe && !f.inbound && !r.comparesWith(f.Uplinks) {
			return no, nil
		}
		return match, actions
	}
}

// packetAt returns the flow's first packet. A chain that sees both IP versions gets IPv4, because
// many hosts have no IPv6.
func (f forwardedFlow) packetAt(b base) *packet {
	p := &packet{
		at:       b,
		family:   unix.NFPROTO_IPV4,
		protocol: unix.IPPROTO_TCP,
		anyPort:  true,
		state:    stateNew,
	}
	pool := f.Pool4
	if b.table.family == unix.NFPROTO_IPV6 {
		p.family = unix.NFPROTO_IPV6
		pool = f.Pool6
	}

	uplink := linkWithPrefix(f.Uplinks)
	outside := exactLink(f.Outside.Name, f.Outside.Index)
	if f.inbound {
		p.in, p.out = outside, uplink
		p.destination = pool.Addr().Next()
		p.dnat = true
	} else {
		p.in, p.out = uplink, outside
		p.source = pool.Addr().Next()
	}
	return p
}

// comparesWith reports whether r compares something with a string that starts with prefix.
func (r *rule) comparesWith(prefix string) bool {
	return slices.ContainsFunc(r.expressions, func(e expression) bool {
		comparison, ok := e.(compare)
		return ok && strings.HasPrefix(string(comparison.data), prefix)
	})
}
