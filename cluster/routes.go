package cluster

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
)

// maxAvoidedRoutes limits the routes in one command. Most nodes have the same routes.
const maxAvoidedRoutes = 1024

// routesToAvoid returns the nodes' routes that overlap the address pools. Automatic subnets must
// not overlap them.
func (ns *networks) routesToAvoid(v *state.View) []netip.Prefix {
	var out []netip.Prefix
	for id := range v.Nodes {
		r, _ := ns.Observer.Record(id)
		for _, p := range r.Routes {
			if slices.ContainsFunc(v.Params.Pools, p.Overlaps) && !slices.Contains(out, p) {
				out = append(out, p)
			}
		}
	}
	// Keep the widest.
	slices.SortFunc(out, func(a, b netip.Prefix) int { return a.Bits() - b.Bits() })
	return out[:min(len(out), maxAvoidedRoutes)]
}

// shadowedRoutes returns a warning for each node route that a subnet makes unreachable for
// workloads.
func (ns *networks) shadowedRoutes(v *state.View, subnets []overlay.Subnet) (notes []string) {
	byRoute := map[[2]netip.Prefix][]string{}
	for _, id := range slices.Sorted(maps.Keys(v.Nodes)) {
		r, _ := ns.Observer.Record(id)
		for _, s := range subnets {
			for _, p := range r.Routes {
				if s.Prefix.IsValid() && p.Overlaps(s.Prefix) {
					byRoute[[2]netip.Prefix{
						s.Prefix, p,
					}] = append(byRoute[[2]netip.Prefix{s.Prefix, p}], v.Nodes[id].Name)
				}
			}
		}
	}
	for k, nodes := range byRoute {
		slices.Sort(nodes)
		who := "node " + nodes[0]
		if len(nodes) > 1 {
			who += fmt.Sprintf(" and %d others", len(nodes)-1)
		}
		notes = append(notes, rows.ShadowedRouteNote(k[0], k[1], who))
	}
	slices.Sort(notes)
	return notes
}
