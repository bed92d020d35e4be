package underlay

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

const (
	stepsPerPlan = 6 // before the repairs, and before WireGuard is blocked
	maxSites     = 3
	maxOutages   = 2
)

// Plan is a whole run.
type Plan struct {
	Layout *Layout
	Steps  []Step
}

// Generate returns the plan of a seed. It ends with all daemons running and all lines up.
func Generate(seed uint64) Plan {
	r := rand.New(rand.NewPCG(seed, 0))
	w := NewWorld(drawLayout(r))
	plan := Plan{Layout: w.Layout}
	add := func(s Step) {
		plan.Steps = append(plan.Steps, s)
		w.Apply(s)
	}

	events := []Event{Move, Move, Move, LineDown, LineDown, LineUp, LineUp, Block, BlockOneWay, Unblock, Stop, Stop, Start, Start, Restart}
	drawAndRepair := func(count int) {
		for goal := len(plan.Steps) + count; len(plan.Steps) < goal; {
			if steps := w.possible(pick(r, events...)); len(steps) > 0 {
				add(pick(r, steps...))
			}
		}
		for w.Outages() > 0 {
			add(pick(r, append(w.possible(LineUp), w.possible(Start)...)...))
		}
	}

	drawAndRepair(stepsPerPlan)
	if steps := w.possible(BlockWireGuard); len(steps) > 0 {
		add(pick(r, steps...))
		drawAndRepair(1)
	}
	return plan
}

// possible returns the steps of an event that can come next.
func (w *World) possible(e Event) []Step {
	var steps []Step
	if e == Block || e == BlockOneWay || e == BlockWireGuard || e == Unblock {
		for _, p := range w.Pairs() {
			steps = append(steps, Step{e, p[0], p[1]})
		}
	} else {
		for _, n := range w.Nodes {
			steps = append(steps, Step{Event: e, Node: n})
		}
	}
	return filter(steps, w.allows)
}

func (w *World) allows(s Step) bool {
	n := s.Node
	switch s.Event {
	case Move:
		isLost := func(moved *Node) bool { return !w.NATed(moved) && !w.canBeFound(moved) }
		return n.Families&IPv4 != 0 && w.Outages() == 0 && w.allWork() && !slices.ContainsFunc(w.Moving(n), isLost)
	case LineDown:
		return n.Site != nil && !w.offline[n.Site] && w.Outages() < maxOutages
	case LineUp:
		return w.offline[n.Site]
	case Block, BlockOneWay:
		return canBlock(Pair{n, s.Peer}) && w.Connects(n, s.Peer)
	case BlockWireGuard:
		hasOwnLine := func(n *Node) bool { return !w.NATed(n) && (n.Site == nil || len(w.In(n.Site)) == 1) }
		return hasOwnLine(n) && hasOwnLine(s.Peer) && w.Connects(n, s.Peer)
	case Unblock:
		return w.dropped[Pair{n, s.Peer}] || w.noWireGuard[Pair{n, s.Peer}]
	case Stop: // a node that may be a relay
		return !w.stopped[n] && !w.NATed(n) && w.Outages() < maxOutages
	case Start:
		return w.stopped[n]
	}
	return !w.stopped[n]
}

func (w *World) allWork() bool {
	return !slices.ContainsFunc(w.Pairs(), func(p Pair) bool { return !w.Works(p[0], p[1]) })
}

// canBlock keeps the managers connected, because Raft uses no relay.
func canBlock(p Pair) bool {
	a, b := p[0], p[1]
	return a.Site == nil && b.Site == nil && a.Families&b.Families != 0 && !(a.Manager && b.Manager)
}

func drawLayout(r *rand.Rand) *Layout {
	l := &Layout{Family: pick(r, IPv4, IPv4, IPv4, IPv4, IPv4, IPv6)}
	size, managers := pick(r, 4, 5), pick(r, 1, 1, 3)
	for len(l.Nodes) < size {
		n := &Node{Name: fmt.Sprint("n", len(l.Nodes)+1), Manager: len(l.Nodes) < managers}
		l.drawPlace(r, n)
		l.drawJoin(r, n)
		if !l.admits(n) {
			continue
		}

		l.Nodes = append(l.Nodes, n)
		if n.Site != nil && n.Site.Router == "" {
			l.Sites = append(l.Sites, n.Site)
			n.Site.Router = fmt.Sprint("n", size+len(l.Sites))
		}
	}

	blockable := filter(l.Pairs(), func(p Pair) bool { return canBlock(p) && p[0].Joins != p[1] && p[1].Joins != p[0] })
	if len(blockable) > 0 && r.IntN(2) == 0 {
		p := pick(r, blockable...)
		l.Blocked = pick(r, []Pair{p}, []Pair{p, p.reversed()})
	}
	return l
}

// drawPlace puts a node on the Internet, in one of the sites, or in a new site.
func (l *Layout) drawPlace(r *rand.Rand, n *Node) {
	switch place := r.IntN(10); {
	case place < 4:
		n.Families = pick(r, IPv4, IPv6, DualStack, DualStack)
		return
	case len(l.Sites) == maxSites, place < 7 && len(l.Sites) > 0:
		n.Site = pick(r, l.Sites...)
	default:
		n.Site = &Site{Kind: pick(r, Cloud, Cloud, Home, Home, Home, Symmetric, NoUDP), Hairpin: r.IntN(2) == 0}
	}

	n.Families = IPv4
	if n.Site.Kind == Cloud {
		n.Advertises = pick(r, "", PublicAddr, PublicAddr, DNSName)
	} else {
		n.Advertises = pick(r, "", "", "", PublicAddr, DNSName)
	}
}

func (l *Layout) drawJoin(r *rand.Rand, n *Node) {
	if len(l.Nodes) == 0 {
		return
	}
	n.Joins = pick(r, filter(l.Nodes, func(m *Node) bool { return m.Manager })...)
	n.JoinsBy = pick(r, PublicAddr, DNSName)
	if Neighbours(n, n.Joins) && (!n.Site.Hairpin || r.IntN(2) == 0) {
		n.JoinsBy = PrivateAddr
	}
}

// admits reports whether a node can join the nodes so far in the way that was drawn.
func (l *Layout) admits(n *Node) bool {
	if n.Advertises != "" {
		hasForwards := slices.ContainsFunc(l.In(n.Site), func(other *Node) bool { return other.Advertises != "" })
		if l.Family != IPv4 || n.Site.Kind == NoUDP || n.Site.Kind != Cloud && hasForwards {
			return false
		}
	}
	if n.Manager && (l.NATed(n) || n.Site != nil && n.Advertises == "") {
		return false
	}
	return n.Joins == nil || n.Families&n.Joins.Families != 0
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }
