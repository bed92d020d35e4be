// Package underlay draws random networks of hosts and routers, and events that change them. It
// computes which pairs of nodes must work from that alone, and may not import the product.
package underlay

import (
	"fmt"
	"strings"
)

// Family is a set of address families.
type Family int

const (
	IPv4 Family = 1 << iota
	IPv6
	DualStack = IPv4 | IPv6
)

func (f Family) String() string {
	return [...]string{IPv4: "IPv4", IPv6: "IPv6", DualStack: "dual-stack"}[f]
}

// RouterKind is the kind of NAT in front of a site.
type RouterKind string

const (
	Cloud     RouterKind = "1:1"       // each host has its own public address
	Home      RouterKind = "home"      // masquerades, and keeps source ports
	Symmetric RouterKind = "symmetric" // masquerades with random source ports
	NoUDP     RouterKind = "no-udp"    // masquerades, and passes only TCP
)

// Site is a private IPv4 network. All clouds use the same addresses, and so do all other sites.
type Site struct {
	Router  string
	Kind    RouterKind
	Hairpin bool
}

// Handle is what a command calls a node.
type Handle string

const (
	PublicAddr  Handle = "public address"
	PrivateAddr Handle = "private address"
	DNSName     Handle = "name"
)

// Node is a host, and how it enters the cluster.
type Node struct {
	Name     string
	Site     *Site // nil for a public host
	Families Family
	Manager  bool
	// Advertises is the value of --advertise-addr behind a router, if any. A router that
	// masquerades forwards heddle's ports to such a node.
	Advertises Handle

	Joins   *Node // nil for the first manager
	JoinsBy Handle
}

// Pair is two nodes, or the direction from the first to the second.
type Pair [2]*Node

func (p Pair) reversed() Pair { return Pair{p[1], p[0]} }

// Layout is the underlay before the first event.
type Layout struct {
	Family  Family  // of the first manager's advertise address
	Nodes   []*Node // in the order in which they join
	Sites   []*Site
	Blocked []Pair // directions between public hosts that drop all packets
}

// NATed reports whether a node joins without an address of its own. One that joins a manager of its
// own site at the private address meets no NAT, and advertises its private address.
func (l *Layout) NATed(n *Node) bool {
	isTranslated := n.Site != nil && n.Advertises == "" && n.JoinsBy != PrivateAddr
	return isTranslated || n.Families&l.Family == 0
}

// In returns the nodes of a site.
func (l *Layout) In(s *Site) []*Node {
	return filter(l.Nodes, func(n *Node) bool { return n.Site == s })
}

// Moving returns the nodes that share a node's public address, including itself.
func (l *Layout) Moving(n *Node) []*Node {
	if n.Site == nil || n.Site.Kind == Cloud {
		return []*Node{n}
	}
	return l.In(n.Site)
}

// Pairs returns each pair of nodes in both directions.
func (l *Layout) Pairs() []Pair {
	var all []Pair
	for _, a := range l.Nodes {
		for _, b := range l.Nodes {
			if a != b {
				all = append(all, Pair{a, b})
			}
		}
	}
	return all
}

// Neighbours reports whether two nodes are behind the same router.
func Neighbours(a, b *Node) bool { return a.Site != nil && a.Site == b.Site }

func (l *Layout) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "an %s cluster\n", l.Family)
	for _, s := range l.Sites {
		fmt.Fprintf(&b, "%s: router, %s NAT, hairpin=%t\n", s.Router, s.Kind, s.Hairpin)
	}
	for _, n := range l.Nodes {
		fmt.Fprintf(&b, "%s: %s\n", n.Name, strings.Join(l.describe(n), ", "))
	}
	for _, p := range l.Blocked {
		fmt.Fprintf(&b, "packets from %s to %s are dropped\n", p[0].Name, p[1].Name)
	}
	return b.String()
}

func (l *Layout) describe(n *Node) []string {
	role, place := "worker", "public "+n.Families.String()
	if n.Manager {
		role = "manager"
	} else if l.NATed(n) {
		role = "NATed worker"
	}
	if n.Site != nil {
		place = "behind " + n.Site.Router
	}

	facts := []string{role, place}
	if n.Advertises != "" {
		facts = append(facts, "advertises its "+string(n.Advertises))
	}
	if n.Joins != nil {
		facts = append(facts, fmt.Sprintf("joins %s by its %s", n.Joins.Name, n.JoinsBy))
	}
	return facts
}

func filter[T any](all []T, keep func(T) bool) (kept []T) {
	for _, v := range all {
		if keep(v) {
			kept = append(kept, v)
		}
	}
	return kept
}
