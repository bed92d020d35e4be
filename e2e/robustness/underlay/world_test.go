package underlay

import (
	"fmt"
	"strings"
	"testing"
)

// pairsOf lists the pairs for which a symmetric relation holds, such as "12 34".
func pairsOf(w *World, holds func(a, b *Node) bool) string {
	var pairs []string
	for _, p := range w.Pairs() {
		if p[0].Name < p[1].Name && holds(p[0], p[1]) {
			pairs = append(pairs, p[0].Name+p[1].Name)
		}
	}
	return strings.Join(pairs, " ")
}

func TestWhichPairsWork(t *testing.T) {
	public := func(f Family) Node { return Node{Families: f} }
	behind := func(s *Site, advertises Handle) Node { return Node{Site: s, Families: IPv4, Advertises: advertises} }
	home, otherHome, office, cloud := &Site{Kind: Home}, &Site{Kind: Home}, &Site{Kind: Symmetric}, &Site{Kind: Cloud}

	for _, test := range []struct {
		name             string
		nodes            []Node
		event            Event
		node, peer       int
		encrypted, plain string
	}{
		{"two families", []Node{public(DualStack), public(IPv4), public(IPv6)}, Restart, 1, 0, "12 13 23", "12"},
		{"two families without their relay", []Node{public(DualStack), public(IPv4), public(IPv6)}, Stop, 1, 0, "", ""},
		{"a pair blocked one way", []Node{public(IPv4), public(IPv4), public(IPv4)}, BlockOneWay, 2, 3, "12 13 23", "12 13"},
		{"blocked WireGuard ports", []Node{public(IPv4), public(IPv4), public(IPv4)}, BlockWireGuard, 2, 3, "12 13 23", "12 13 23"},
		{"blocked WireGuard ports without a relay", []Node{public(IPv4), public(IPv4)}, BlockWireGuard, 1, 2, "", "12"},
		{"a punched path", []Node{public(IPv4), behind(home, ""), behind(otherHome, "")}, Stop, 1, 0, "23", ""},
		{"symmetric NAT", []Node{public(IPv4), behind(home, ""), behind(office, "")}, Stop, 1, 0, "", ""},
		{"a port forward", []Node{public(IPv4), behind(home, DNSName), behind(office, "")}, Stop, 1, 0, "23", ""},
		{"an office without its line", []Node{public(IPv4), behind(office, ""), behind(office, "")}, LineDown, 2, 0, "23", ""},
		{"a cloud without its line", []Node{public(IPv4), behind(cloud, PublicAddr), behind(cloud, DNSName)}, LineDown, 2, 0, "23", "23"},
	} {
		l, byNumber := &Layout{Family: IPv4}, map[int]*Node{}
		for i, n := range test.nodes {
			n.Name, byNumber[i+1] = fmt.Sprint(i+1), &n
			l.Nodes = append(l.Nodes, &n)
		}
		w := NewWorld(l)
		w.Apply(Step{test.event, byNumber[test.node], byNumber[test.peer]})

		if got := pairsOf(w, w.Works); got != test.encrypted {
			t.Errorf("%s: %q work on an encrypted network, want %q", test.name, got, test.encrypted)
		}
		if got := pairsOf(w, w.WorksUnencrypted); got != test.plain {
			t.Errorf("%s: %q work on an unencrypted network, want %q", test.name, got, test.plain)
		}
	}
}

// Hosts of the other address family count as NATed, and are the only such hosts that a step can block.
func TestBlockEndsAPunchedPath(t *testing.T) {
	a, b := &Node{Name: "2", Families: IPv4}, &Node{Name: "3", Families: IPv4}
	w := NewWorld(&Layout{Family: IPv6, Nodes: []*Node{{Name: "1", Families: DualStack}, a, b}})
	for _, step := range []struct {
		event   Event
		punched string
	}{{Restart, "23"}, {BlockOneWay, ""}, {Unblock, "23"}} {
		w.Apply(Step{step.event, b, a})
		if got := pairsOf(w, w.Punched); got != step.punched {
			t.Errorf("after %s, %q must be direct, want %q", step.event, got, step.punched)
		}
	}
}

func TestPlansAreConsistent(t *testing.T) {
	for seed := range uint64(1000) {
		plan, again := Generate(seed), Generate(seed)
		if fmt.Sprint(plan) != fmt.Sprint(again) {
			t.Fatalf("seed %d gives two plans:\n%v\n%v", seed, plan, again)
		}

		w := NewWorld(plan.Layout)
		for _, n := range w.Nodes[1:] {
			if !w.Connects(n, n.Joins) {
				t.Fatalf("seed %d: %s cannot join:\n%v", seed, n.Name, plan)
			}
		}
		for _, s := range plan.Steps {
			w.Apply(s)
			for _, p := range w.Pairs() {
				a, b := p[0], p[1]
				needsRaft := a.Manager && b.Manager && !w.Separated(a, b)
				if w.Works(a, b) != w.Works(b, a) || w.Works(a, b) && w.Separated(a, b) || needsRaft && !w.Connects(a, b) {
					t.Fatalf("seed %d: after %q, the model contradicts itself about %s and %s:\n%v", seed, s, a.Name, b.Name, plan)
				}
			}
		}
	}
}
