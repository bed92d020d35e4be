package underlay

import (
	"maps"
	"slices"
)

// Event is a kind of step.
type Event string

const (
	Move           Event = "move"      // the node's public IPv4 address changes, and its name follows
	LineDown       Event = "line-down" // of the node's site
	LineUp         Event = "line-up"
	Block          Event = "block" // between the node and the peer
	BlockOneWay    Event = "block-one-way"
	BlockWireGuard Event = "block-wireguard" // only its UDP ports
	Unblock        Event = "unblock"
	Stop           Event = "stop" // the node's daemon
	Start          Event = "start"
	Restart        Event = "restart"
)

// Step is an event with its arguments.
type Step struct {
	Event      Event
	Node, Peer *Node
}

func (s Step) String() string {
	if s.Peer != nil {
		return string(s.Event) + " " + s.Node.Name + " " + s.Peer.Name
	}
	return string(s.Event) + " " + s.Node.Name
}

// World is a layout after some steps.
type World struct {
	*Layout
	stopped map[*Node]bool
	offline map[*Site]bool
	dropped map[Pair]bool
	// noWireGuard has the pairs whose WireGuard ports are blocked.
	noWireGuard map[Pair]bool
	// outdated has the nodes that still advertise a public address that they have lost.
	outdated map[*Node]bool
	// punched has the pairs whose routers hold a UDP path open between them.
	punched map[Pair]bool
}

// NewWorld returns the state in which the cluster has just formed.
func NewWorld(l *Layout) *World {
	w := &World{
		Layout: l, stopped: map[*Node]bool{}, offline: map[*Site]bool{}, noWireGuard: map[Pair]bool{},
		dropped: map[Pair]bool{}, outdated: map[*Node]bool{}, punched: map[Pair]bool{},
	}
	for _, p := range l.Blocked {
		w.dropped[p] = true
	}
	w.punch()
	return w
}

// Apply changes the world by a step.
func (w *World) Apply(s Step) {
	p := Pair{s.Node, s.Peer}
	switch s.Event {
	case Move:
		for _, n := range w.Moving(s.Node) {
			w.outdated[n] = n.Advertises == PublicAddr && !w.NeedsUpdate(n)
		}
	case LineDown:
		w.offline[s.Node.Site] = true
	case LineUp:
		delete(w.offline, s.Node.Site)
	case Block:
		w.dropped[p], w.dropped[p.reversed()] = true, true
	case BlockOneWay:
		w.dropped[p] = true
	case BlockWireGuard:
		w.noWireGuard[p], w.noWireGuard[p.reversed()] = true, true
	case Unblock:
		delete(w.noWireGuard, p)
		delete(w.noWireGuard, p.reversed())
		delete(w.dropped, p)
		delete(w.dropped, p.reversed())
	case Stop:
		w.stopped[s.Node] = true
	case Start:
		delete(w.stopped, s.Node)
	}
	w.punch()
}

// punch opens the UDP paths for which a member can introduce the two ends, and closes broken ones.
func (w *World) punch() {
	isBroken := func(p Pair) bool { return w.Separated(p[0], p[1]) || w.dropped[p] || w.dropped[p.reversed()] }
	maps.DeleteFunc(w.punched, func(p Pair, _ bool) bool { return isBroken(p) })
	for _, p := range w.Pairs() {
		if w.canPunch(p[0], p[1]) && !isBroken(p) && w.shareMember(p[0], p[1]) {
			w.punched[p] = true
		}
	}
}

func (w *World) canPunch(a, b *Node) bool {
	// Two hosts behind one router compete for the same outside port.
	keepsPorts := func(n *Node) bool { return n.Site != nil && n.Site.Kind == Home && len(w.In(n.Site)) == 1 }
	return w.NATed(a) && w.NATed(b) && (w.Connects(a, b) || keepsPorts(a) && keepsPorts(b))
}

// NeedsUpdate reports whether the user must tell a node its new public address. That is unnecessary
// if all other sites know the node by a name.
func (w *World) NeedsUpdate(n *Node) bool {
	return n.Advertises == PublicAddr && slices.ContainsFunc(w.Nodes, func(other *Node) bool {
		return !Neighbours(n, other) && !knowsName(other, n)
	})
}

func knowsName(n, of *Node) bool {
	return of.Advertises == DNSName || n.Joins == of && n.JoinsBy == DNSName
}

// Running returns the nodes whose daemons run.
func (w *World) Running() []*Node {
	return filter(w.Nodes, func(n *Node) bool { return !w.stopped[n] })
}

// Dropped returns the directions in which the switch drops all packets.
func (w *World) Dropped() []Pair {
	return filter(w.Pairs(), func(p Pair) bool { return w.dropped[p] })
}

// WithoutWireGuard returns the pairs between which the switch drops WireGuard's packets.
func (w *World) WithoutWireGuard() []Pair {
	return filter(w.Pairs(), func(p Pair) bool { return w.noWireGuard[p] })
}

// Outages counts the stopped daemons and the lines that are down.
func (w *World) Outages() int { return len(w.stopped) + len(w.offline) }

// Separated reports whether no path can exist between two daemons, however many members helped.
func (w *World) Separated(a, b *Node) bool {
	isOffline := w.offline[a.Site] || w.offline[b.Site]
	return w.stopped[a] || w.stopped[b] || isOffline && !Neighbours(a, b)
}

// Connects reports whether one daemon can open TCP connections to another.
func (w *World) Connects(from, to *Node) bool {
	switch {
	case w.Separated(from, to), from.Families&to.Families == 0:
		return false
	case w.dropped[Pair{from, to}], w.dropped[Pair{to, from}]:
		return false
	case to.Site != nil:
		return to.Advertises != "" || Neighbours(from, to)
	}
	return from.Site == nil || !w.NATed(to)
}

func (w *World) linked(a, b *Node) bool { return w.Connects(a, b) || w.Connects(b, a) }

// shareMember reports whether two nodes can connect to the same third one, which has an address.
func (w *World) shareMember(a, b *Node) bool {
	return slices.ContainsFunc(w.Nodes, func(m *Node) bool {
		return m != a && m != b && !w.NATed(m) && w.Connects(a, m) && w.Connects(b, m)
	})
}

// Works reports whether two nodes must use each other's workloads on an encrypted network.
func (w *World) Works(a, b *Node) bool {
	return w.linked(a, b) && !w.noWireGuard[Pair{a, b}] || w.shareMember(a, b) || w.Punched(a, b)
}

// Punched reports whether two NATed nodes must have a direct path.
func (w *World) Punched(a, b *Node) bool { return w.punched[Pair{a, b}] }

// WorksUnencrypted is like Works for an unencrypted network.
func (w *World) WorksUnencrypted(a, b *Node) bool {
	isCurrent := func(n *Node) bool { return !w.NATed(n) && !w.outdated[n] }
	return isCurrent(a) && isCurrent(b) && w.Connects(a, b) && w.Connects(b, a)
}

// canBeFound reports whether all nodes can learn a node's new address: from a name, from the node
// itself, or from another node that has learned it.
func (w *World) canBeFound(moved *Node) bool {
	informed := filter(w.Nodes, func(n *Node) bool {
		return n != moved && (w.Connects(moved, n) || w.Connects(n, moved) && knowsName(n, moved))
	})
	return !slices.ContainsFunc(w.Nodes, func(n *Node) bool {
		tells := func(other *Node) bool { return other == n || w.linked(n, other) }
		return n != moved && !slices.ContainsFunc(informed, tells)
	})
}
