package ruleset

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Peer is another node, for whose own addresses the rules are evaluated.
type Peer struct {
	Name  string
	Ports []Port // From.Nodes of each has only the address that the peer uses for it
	// IsFailing is set if some traffic with it fails. Otherwise only a rule that singles it out counts, because
	// it may get through a list of allowed addresses with another one.
	IsFailing bool
}

// PeerProblems returns the chains and rules that block a peer, as those of fail2ban can. It omits the ports
// that they block for everyone. Problem.Port is the first that is blocked.
func (f Firewall) PeerProblems(peer Peer) (problems []Problem) {
	for _, b := range f.bases {
		if b.hook == forward {
			continue
		}

		var joined Problem
		var ports []string
		for _, port := range peer.Ports {
			p, isBlocked := f.peerProblem(b, port, peer.IsFailing)
			if !isBlocked {
				continue
			}
			if ports = append(ports, p.Port); len(ports) > 1 {
				joined.Remedy = joined.Remedy.then(p.Remedy)
				continue
			}

			joined = p
			joined.Traffic = fmt.Sprintf("incoming traffic from node %s (%s) to ", peer.Name, port.From.Nodes[0])
			if b.direction() == outgoing {
				joined.Traffic = fmt.Sprintf("outgoing traffic to node %s (%s) on ", peer.Name, port.From.Nodes[0])
			}
		}
		if len(ports) > 0 {
			joined.Traffic += strings.Join(ports, ", ")
			problems = append(problems, joined)
		}
	}
	return withoutRepeatedRemedies(problems)
}

func (f Firewall) peerProblem(b base, port Port, isFailing bool) (_ Problem, isBlocked bool) {
	with := func(peer netip.Addr) []Problem {
		p := port
		p.At, p.peer, p.ipsets = port.From.Nodes[0], peer, f.ipsets
		return f.portProblems(b, p)
	}
	found := with(port.From.Nodes[0])
	if len(found) == 0 || len(with(netip.Addr{})) > 0 {
		return Problem{}, false
	}

	isSameRule := func(p Problem) bool { return p.Chain == found[0].Chain && p.Rule == found[0].Rule }
	isSingledOut := found[0].Rule != 0 && !slices.ContainsFunc(with(strangerLike(port.From.Nodes[0])), isSameRule)
	return found[0], isFailing || isSingledOut
}

// strangerLike returns an address of the same IP version that no rule is expected to name.
func strangerLike(a netip.Addr) netip.Addr {
	if a.Is4() {
		return netip.MustParseAddr("203.0.113.77")
	}
	return netip.MustParseAddr("2001:db8:ffff::77")
}

// setPeer makes the packet one from or to a single host, at the moment when the rules were read.
func (p *packet) setPeer(peer netip.Addr, sets ipsets) {
	p.isNow, p.ipsets = true, sets
	if p.at.direction() == incoming {
		p.source = peer
	} else {
		p.destination = peer
	}
}

// addrRange evaluates the iprange match.
func (m match) addrRange(p *packet) tristate {
	const flags, size = 64, 16                           // an offset, and that of each address
	const bySource, byDestination, invertShift = 1, 2, 4 // IPRANGE_SRC, IPRANGE_DST and their _INV bits

	length := size
	if p.family == unix.NFPROTO_IPV4 {
		length = 4
	}
	within := func(a netip.Addr, at int, flag byte) tristate {
		switch {
		case m.info[flags]&flag == 0:
			return yes
		case !a.IsValid():
			return maybe
		}
		return exact(a.AsSlice()).within(m.info[at:][:length], m.info[at+size:][:length]).invertedIf(m.info[flags]&(flag<<invertShift) != 0)
	}
	return min(within(p.source, 0, bySource), within(p.destination, 2*size, byDestination))
}
