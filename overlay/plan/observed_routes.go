package plan

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
)

// applyObservedRoutes sets isDefault from the namespace's real routes, wherever those of the workload
// or its engine take precedence over the planned ones. The endpoint that they lead through moves to
// the front.
func applyObservedRoutes(v View, endpoints []*Endpoint) {
	// heddle adds a requested default route too, but it may lead to any gateway.
	hasStaticDefault := slices.ContainsFunc(endpoints, func(e *Endpoint) bool {
		return slices.ContainsFunc(e.Routing.Static, func(r overlay.StaticRoute) bool { return r.Destination.Bits() == 0 })
	})

	first := -1
	for i, e := range endpoints {
		for _, ip := range e.IPs {
			hops, decided := e.Observed.Kernel.OwnRoutes(ip)
			if !decided && (!hasStaticDefault || len(hops) == 0) {
				continue
			}

			own, _ := e.Observed.Kernel.InterfaceWith(ip)
			subnet, _ := v.Networks[e.Network].SubnetOf(ip)
			leadsElsewhere := func(h observed.Hop) bool { return h.Interface != own.Name || h.Via != subnet.Gateway }
			isDefault := len(hops) > 0 && !slices.ContainsFunc(hops, leadsElsewhere)
			e.isDefault[familyIndex(ip)] = isDefault
			if isDefault && first < 0 {
				first = i
			}
		}
	}

	if first > 0 {
		e := endpoints[first]
		copy(endpoints[1:], endpoints[:first])
		endpoints[0] = e
	}
}
