package agent

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/bypass"
)

// Bypasses returns the settings that local workloads avoid by routing through another interface. If
// id is set, only that endpoint's workload is checked.
func (a *Agent) Bypasses(ctx context.Context, id overlay.EndpointID, egressIPs []overlay.EgressIP) []bypass.Bypass {
	source := func(id overlay.EndpointID, to netip.Addr) netip.Addr { return a.Exit(ctx, id, to).Source }
	return bypass.Find(a.routedEndpoints(ctx, id), egressIPs, source)
}

// routedEndpoints returns the endpoints of the workloads whose routes can be inspected, sorted by
// workload. If id is set, it returns only those in the same namespace as that endpoint.
func (a *Agent) routedEndpoints(ctx context.Context, id overlay.EndpointID) (all []bypass.Endpoint) {
	_ = a.do(ctx, func(st *state) {
		only := st.endpoints[id]
		for _, e := range st.endpoints {
			selected := id == "" || only != nil && e.Namespace == only.Namespace
			if !selected || e.state != overlay.EndpointReady {
				continue
			}
			planned := e.planned()
			if planned.Host || planned.IsDevice() || planned.Namespace.IsVM() || planned.HandoverName != "" {
				continue
			}

			all = append(all, bypass.Endpoint{
				ID:           e.ID,
				Workload:     e.Workload,
				Network:      st.network(e.Network).def,
				NS:           planned.Namespace,
				IPs:          planned.IPs,
				Tags:         e.Tags,
				Limited:      planned.Bandwidth.Out.Rate != 0,
				EngineRoutes: planned.EngineRoutes,
			})
		}
	})

	slices.SortFunc(all, func(x, y bypass.Endpoint) int {
		return strings.Compare(x.Workload+" "+x.Network.Name, y.Workload+" "+y.Network.Name)
	})
	return all
}
