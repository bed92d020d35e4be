//go:build linux

package trace

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

const (
	// locateTimeout bounds each of the two attempts to find a floating IP's active node.
	locateTimeout = 2 * time.Second
	// maxAskedNodes limits how many nodes are asked about a floating IP if no manager names one.
	maxAskedNodes = 64
)

// FloatingIPs is a node's own view of the floating IPs.
type FloatingIPs interface {
	// Role returns what the node does for an address.
	Role(netip.Addr) tracing.FloatingRole
	// Link returns the interface on which an address is announced, or "" if it is not a floating IP.
	Link(netip.Addr) string
}

// location is the result of the search for a floating IP's active node.
type location struct {
	node       overlay.NodeRow // zero if no node accepts the address
	role       tracing.FloatingRole
	problems   map[string]string // why nodes are ineligible, by name
	managerErr error
	unreached  int // eligible nodes that did not respond or were not asked
}

// locateFloating sets the node of a path that leads to a floating IP, and returns the stage that
// names it.
func (t Tracer) locateFloating(ctx context.Context, p *path, nodes []overlay.NodeRow) tracing.Stage {
	l := t.askManager(ctx, p.external, nodes)
	if l.node.ID == "" { // the manager may be cut off from the active node, or this node from it
		t.askNodes(ctx, *p.floating, nodes, &l)
	}
	p.node = l.node
	p.to.Node = l.node.Name

	self := t.Self.Short()
	if i := slices.IndexFunc(nodes, func(n overlay.NodeRow) bool { return n.ID == t.Self }); i >= 0 {
		self = nodes[i].Name
	}
	return l.stage(p.external, self)
}

func (t Tracer) askManager(ctx context.Context, a netip.Addr, nodes []overlay.NodeRow) (l location) {
	ctx, cancel := context.WithTimeout(ctx, t.Latency.Extend(locateTimeout, rpc.RequestTrips))
	defer cancel()

	var rows []overlay.FloatingRow
	rows, l.managerErr = t.FloatingRows(ctx)
	for _, row := range rows {
		if row.Address != a {
			continue
		}
		l.problems = row.Problems
		if i := slices.IndexFunc(nodes, func(n overlay.NodeRow) bool { return n.Name == row.Node }); i >= 0 {
			l.node, l.role = nodes[i], tracing.FloatingActive
		}
	}
	return l
}

// askNodes asks the eligible nodes which of them is active or, failing that, still accepts the
// address.
func (t Tracer) askNodes(ctx context.Context, f overlay.FloatingAddress, nodes []overlay.NodeRow, l *location) {
	ctx, cancel := context.WithTimeout(ctx, t.Latency.Extend(locateTimeout, rpc.NodeTrips))
	defer cancel()

	isIneligible := func(n overlay.NodeRow) bool { return !f.Selects(overlay.Node{Labels: n.Labels}) }
	nodes = slices.DeleteFunc(slices.Clone(nodes), isIneligible)
	l.unreached = max(0, len(nodes)-maxAskedNodes)
	var pending []<-chan reply
	for _, n := range nodes[:len(nodes)-l.unreached] {
		pending = append(pending, t.queryEnd(ctx, n.ID, n.Name, tracing.EndRequest{Floating: f.Address}))
	}

	for i, next := range pending {
		r := <-next
		switch {
		case r.err != nil:
			l.unreached++
		case r.Floating == tracing.FloatingActive:
			l.node, l.role = nodes[i], r.Floating
			return
		case r.Floating == tracing.FloatingFormer && l.node.ID == "":
			l.node, l.role = nodes[i], r.Floating
		}
	}
}

// stage returns the stage for the floating IP a. self is the name of the node that searched.
func (l location) stage(a netip.Addr, self string) tracing.Stage {
	s := tracing.Stage{
		Name:    "floating IP",
		Node:    l.node.Name,
		Wanted:  fmt.Sprintf("%s has an active node", a),
		Found:   l.node.Name + " is the active node",
		Verdict: overlay.Good,
	}
	if l.role == tracing.FloatingActive {
		return s
	}

	s.Node = self
	s = faulty(s, "no active node", "heddle address ls")
	if l.managerErr != nil {
		if l.unreached > 0 {
			s.Found = fmt.Sprintf("no active node found (nodes not reached: %d)", l.unreached)
		}
		s.Found += "; no manager responds, and a node needs the votes of a majority of them"
		s.Mend = "heddle status   # to check the managers"
	}

	var problems []string
	for _, name := range slices.Sorted(maps.Keys(l.problems)) {
		problems = append(problems, fmt.Sprintf("%s (%s)", name, l.problems[name]))
	}
	switch {
	case len(problems) > 0:
		s.Found += "; ineligible: " + overlay.Several(problems)
	case l.managerErr == nil:
		s.Found += "; a node needs the votes of a majority of the managers"
	}

	if l.role == tracing.FloatingFormer {
		s.Found += fmt.Sprintf("; %s was active before, and still serves clients that have cached its MAC address", l.node.Name)
	}
	return s
}

// toFloating traces to a floating IP through its active node.
func (t Tracer) toFloating(ctx context.Context, p path, view overlay.Copy) tracing.Trace {
	s := t.locateFloating(ctx, &p, view.Nodes)
	out := t.follow(ctx, p, view)
	prepend(&out.There, s)
	if isProblem(s) && p.client.IsValid() {
		out.There.Answer = "problem found"
	}
	return out
}
