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
	var routes []netip.Prefix
	for id := range v.Nodes {
		record, _ := ns.Observer.Record(id)
		for _, route := range record.Routes {
			if slices.ContainsFunc(v.Params.Pools, route.Overlaps) && !slices.Contains(routes, route) {
				routes = append(routes, route)
			}
		}
	}

	// Keep the widest.
	slices.SortFunc(routes, func(a, b netip.Prefix) int { return a.Bits() - b.Bits() })
	return routes[:min(len(routes), maxAvoidedRoutes)]
}

// shadowedRoute is a node's route that a subnet overlaps.
type shadowedRoute struct{ subnet, route netip.Prefix }

// shadowedRoutes returns a warning for each node route that a subnet makes unreachable for
// workloads.
func (ns *networks) shadowedRoutes(v *state.View, subnets []overlay.Subnet) (notes []string) {
	nodeNames := map[shadowedRoute][]string{}
	for _, id := range slices.Sorted(maps.Keys(v.Nodes)) {
		record, _ := ns.Observer.Record(id)
		for _, s := range subnets {
			for _, route := range record.Routes {
				if s.Prefix.IsValid() && route.Overlaps(s.Prefix) {
					shadowed := shadowedRoute{subnet: s.Prefix, route: route}
					nodeNames[shadowed] = append(nodeNames[shadowed], v.Nodes[id].Name)
				}
			}
		}
	}

	for shadowed, names := range nodeNames {
		affected := "node " + slices.Min(names)
		if len(names) > 1 {
			affected += fmt.Sprintf(" and %d others", len(names)-1)
		}
		notes = append(notes, rows.ShadowedRouteNote(shadowed.subnet, shadowed.route, affected))
	}
	slices.Sort(notes)
	return notes
}
