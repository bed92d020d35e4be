package plan

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// podmanMetric is the metric that Podman's own drivers give a route by default.
const podmanMetric = 100

// metricSet holds the metrics that are in use in a namespace. A route replaces one with the same
// destination and metric, so each needs its own.
type metricSet map[metricSlot]bool

type metricSlot struct {
	destination netip.Prefix // zero for the default routes of both families
	metric      int
}

func slotOf(destination netip.Prefix, metric int) metricSlot {
	if destination.Bits() <= 0 {
		return metricSlot{metric: metric}
	}
	return metricSlot{destination: destination, metric: metric}
}

// take reserves the lowest free metric from the requested one.
func (s metricSet) take(destination netip.Prefix, requested int) int {
	slot := slotOf(destination, cmp.Or(requested, podmanMetric))
	for s[slot] {
		slot.metric++
	}
	s[slot] = true
	return slot.metric
}

// AvoidRoutes raises each metric of r that would replace one of a namespace's foreign routes.
func AvoidRoutes(r overlay.Routing, foreign []datapath.Route) overlay.Routing {
	taken := metricSet{}
	for _, route := range foreign {
		taken[slotOf(route.Prefix, route.Metric)] = true
	}

	if r.Metric != 0 {
		r.Metric = taken.take(netip.Prefix{}, r.Metric)
	}
	r.Static = slices.Clone(r.Static)
	for i, route := range r.Static {
		if taken[slotOf(route.Destination, cmp.Or(route.Metric, podmanMetric))] {
			r.Static[i].Metric = taken.take(route.Destination, route.Metric)
		}
	}
	return r
}

// resolveRouting sets the metrics of the routes of one namespace's endpoints, which are sorted by
// rank. If one asks for a metric, the others get about Podman's default, which the user compared it with.
func resolveRouting(endpoints []*Endpoint) {
	hasMetric := slices.ContainsFunc(endpoints, func(e *Endpoint) bool { return e.Routing.Metric != 0 })
	taken := metricSet{{metric: podmanMetric}: true} // by a bridge of Podman

	for _, e := range endpoints {
		e.routing = overlay.Routing{Metric: routeMetric + e.rank}
		if hasMetric {
			e.routing.Metric = e.Routing.Metric
		}
		e.routing.Metric = taken.take(netip.Prefix{}, e.routing.Metric)

		for _, route := range e.Routing.Static {
			route.Metric = taken.take(route.Destination, route.Metric)
			e.routing.Static = append(e.routing.Static, route)
		}
	}
}

// addStaticRoutes adds the routes that an endpoint has requested, except those of which it is the gateway.
func addStaticRoutes(c *datapath.Config, e Endpoint) {
	for _, route := range e.routing.Static {
		if !slices.Contains(e.IPs, route.Gateway) {
			c.Routes = append(c.Routes, datapath.Route{
				NS: e.Namespace, Link: e.IfName, Prefix: route.Destination, Via: route.Gateway,
				Metric: route.Metric, Owner: datapath.Owner(e.ID),
			})
		}
	}
}
