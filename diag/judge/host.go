package judge

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Route is one of the host's routes that heddle has not added.
type Route struct {
	Prefix netip.Prefix
	Link   string
	Table  uint32
}

// RouteOverlaps reports the routes to addresses that a network's workloads take for their neighbors'. A route
// that is wider than the subnet, such as a VPN's 10.0.0.0/8, does not show that any of them is in use.
func RouteOverlaps(n *overlay.Network, routes []Route) (all []problem.Problem) {
	if n.Internal || n.IsOnHostSegment() || n.HasPluginDriver() {
		return nil
	}

	for _, s := range n.Subnets {
		i := slices.IndexFunc(routes, func(r Route) bool { return r.Prefix.Bits() >= s.Prefix.Bits() && r.Prefix.Overlaps(s.Prefix) })
		if i < 0 {
			continue
		}
		r := routes[i]
		all = append(all, problem.New(problem.RouteOverlap, problem.Network(n.Name),
			"the host's route to %s through %s overlaps network %s (%s), whose workloads cannot reach those addresses or reply to them",
			r.Prefix, r.Link, n.Name, s.Prefix).
			Fix("move the workloads to a network with another --subnet or, if the route is not needed, run `ip route del %s dev %s table %d`",
				r.Prefix, r.Link, r.Table))
	}
	return all
}

// Failures reports a node's background tasks that keep failing, unless the cause is among its other problems.
// Those that fail on its disk count as one.
func Failures(node string, failures []lasting.Failure, isDiskError func(error) bool, others []problem.Problem) (all []problem.Problem) {
	has := map[problem.Code]bool{}
	for _, p := range others {
		has[p.Code] = true
	}

	for _, f := range failures {
		p := problem.New(problem.TaskFailing, thisNode, "%s", f.Message)
		awaitsManagers := overlay.KindOf(f.Err) == overlay.Unavailable && (has[problem.NoManager] || has[problem.NoLeader])
		switch onDisk := isDiskError(f.Err); {
		case onDisk && !has[problem.CannotSave]:
			p.Code, p.Subject, has[problem.CannotSave] = problem.CannotSave, problem.Node(node), true
		case onDisk, awaitsManagers:
			continue
		}

		if f.Details != "" {
			p.Text += " (" + f.Details + ")"
		}
		p.Since = f.Since
		all = append(all, p)
	}
	return all
}
