package ruleset

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Ruleset holds the third-party base chains that the fast path would bypass. It is immutable. The
// zero value has no rules.
type Ruleset struct{ bases []base }

// isBypassed reports whether the host's own IPv4 traffic passes b, unless it takes the fast path.
// Bypassed frames still pass the bridge family.
func isBypassed(b base) bool {
	return b.hook != forward && b.seesFamily(unix.NFPROTO_IPV4) && b.table.family != unix.NFPROTO_BRIDGE
}

// Flow is the untracked UDP traffic between this host and one peer, in both directions.
type Flow struct {
	Local, Peer netip.Addr // IPv4
	Port        uint16     // the destination port in each direction
	Link        string
	Index       int32
}

// Check returns nil if the rules certainly accept all packets of flow. Otherwise, its error names the
// chain that may drop, limit, log or modify some of them, or that is not understood.
func (r Ruleset) Check(flow Flow) error {
	for _, b := range r.bases {
		if !b.seesDevice(flow.Link) {
			continue
		}

		result := follow(b, flow.packetAt(b).evaluate)
		if result.effect != "" {
			return fmt.Errorf("firewall chain `%s` may %s %d/udp", result.effectIn, result.effect, flow.Port)
		}
		if result.returns && b.dropsByPolicy {
			return fmt.Errorf("firewall chain `%s` may drop %d/udp by its policy", b.chain, flow.Port)
		}
	}
	return nil
}

func (f Flow) packetAt(b base) *packet {
	p := &packet{at: b, family: unix.NFPROTO_IPV4, protocol: unix.IPPROTO_UDP, port: f.Port}
	p.setLink(exactLink(f.Link, f.Index))
	p.setState(stateUntracked)

	if b.direction() == incoming {
		p.source, p.destination = f.Peer, f.Local
	} else {
		p.source, p.destination = f.Local, f.Peer
		p.unmarked = true // whereas XDP or a lower device may mark incoming packets
	}
	return p
}
