package agent

import (
	"context"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/bypass"
)

// RoutedEndpoints returns the endpoints of the workloads whose routes can be inspected, sorted by
// workload. If id is set, it returns only those in the same namespace as that endpoint.
func (a *Agent) RoutedEndpoints(ctx context.Context, id overlay.EndpointID) (all []bypass.Endpoint) {
	_ = a.do(ctx, func(st *state) {
		only := st.endpoints[id]
		for _, e := range st.endpoints {
			if e.state != overlay.EndpointReady || id != "" && (only == nil || e.Namespace != only.Namespace) {
				continue
			}
			p := e.planned()
			if p.Host || p.IsDevice() || p.Namespace.IsVM() || p.HandoverName != "" {
				continue
			}
			all = append(all, bypass.Endpoint{
				Workload: e.Workload, Network: st.network(e.Network).def, NS: p.Namespace, IPs: p.IPs, Tags: e.Tags,
				Limited: p.Bandwidth.Out.Rate != 0, EngineRoutes: p.EngineRoutes,
			})
		}
	})
	slices.SortFunc(all, func(a, b bypass.Endpoint) int {
		return strings.Compare(a.Workload+" "+a.Network.Name, b.Workload+" "+b.Network.Name)
	})
	return all
}
