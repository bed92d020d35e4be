// Package ruleset decides whether a host's nftables rules certainly accept a flow of VXLAN packets,
// with no effect other than on anonymous counters. Only such a flow may bypass them.
//
// Read copies the rules from the kernel. Check is a pure function that runs them on a packet of
// which only some bits are known. See docs/dev/decisions/0053-the-bypass-evaluates-the-firewall.md.
package ruleset

import (
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Ruleset holds the third-party base chains that the host's own IPv4 traffic may pass. It is
// immutable. The zero value has no rules.
type Ruleset struct{ bases []base }

// Flow is the untracked UDP traffic between this host and one peer, in both directions.
type Flow struct {
	Local, Peer netip.Addr // IPv4
	Port        uint16     // the destination port in each direction
	Link        string
	Index       int32
}

// base is a chain that is attached to a hook.
type base struct {
	*chain
	incoming  bool
	netdev    bool     // of the netdev family
	untracked bool     // heddle's notrack rule has run before this chain
	drops     bool     // its policy
	devices   []string // nil for all
}

type chain struct {
	name  string // with its family and table, as in nft(8)
	rules [][]expression
}

// Check returns nil if the rules certainly accept all packets of f. Otherwise, its error names the
// chain that may drop, limit, log or modify some of them, or that is not understood.
func (r Ruleset) Check(f Flow) error {
	for _, b := range r.bases {
		if b.devices != nil && !slices.Contains(b.devices, f.Link) {
			continue
		}
		w := walk{packet: packet{f, b}, returns: map[*chain]bool{}}
		returns, err := w.chain(b.chain)
		if err != nil {
			return err
		}
		if returns && b.drops {
			return fmt.Errorf("firewall chain `%s` may drop %d/udp by its policy", b.name, f.Port)
		}
	}
	return nil
}

// walk follows every path that a packet may take from one base chain.
type walk struct {
	packet
	returns map[*chain]bool // the result for each chain that has been visited
}

// chain reports whether a packet may return from c without a verdict. No rule that it passes
// changes the packet, so the result does not depend on the caller.
func (w walk) chain(c *chain) (returns bool, err error) {
	if returns, visited := w.returns[c]; visited {
		return returns, nil
	}
	w.returns[c] = true // the kernel rejects loops, so this only bounds the recursion
	defer func() { w.returns[c] = returns }()
	for _, rule := range c.rules {
		match, actions := w.rule(rule)
		continues := match != yes
		for _, a := range actions {
			switch a.kind {
			case noBypass:
				return false, fmt.Errorf("firewall chain `%s` "+a.effect, c.name, w.Port)
			case accept:
			case next:
				continues = true
			case returnFromChain:
				returns = true
			case jump, goTo:
				returned, err := w.chain(a.target)
				if err != nil {
					return false, err
				}
				continues = continues || returned && a.kind == jump
				returns = returns || returned && a.kind == goTo
			}
		}
		if !continues {
			return returns, nil
		}
	}
	return true, nil
}

// rule returns whether a packet reaches the first action of a rule, and the actions that may apply.
func (p packet) rule(rule []expression) (match tristate, _ []action) {
	var r registers
	match = yes
	for _, e := range rule {
		switch e := e.(type) {
		case action:
			return match, []action{e}
		case verdictMap:
			found, actions := e.set.find(r.read(e.from, e.set.keyLen))
			return min(match, found), actions
		case condition:
			if match = min(match, e.eval(p, &r)); match == no {
				return no, nil
			}
		}
	}
	return no, nil
}

// tristate says whether something holds for none, some or all packets of a flow. The minimum of two
// values is their conjunction.
type tristate int

const (
	no tristate = iota
	maybe
	yes
)

func tristateOf(b bool) tristate {
	if b {
		return yes
	}
	return no
}

func (t tristate) invertedIf(inverted bool) tristate {
	if inverted {
		return yes - t
	}
	return t
}

// packet is a flow's packet in a base chain.
type packet struct {
	Flow
	at base
}

func (p packet) addresses() (source, destination netip.Addr) {
	if p.at.incoming {
		return p.Peer, p.Local
	}
	return p.Local, p.Peer
}

// addressType returns the route type of the source or destination address.
func (p packet) addressType(source bool) uint32 {
	if source == p.at.incoming {
		return unix.RTN_UNICAST
	}
	return unix.RTN_LOCAL
}
