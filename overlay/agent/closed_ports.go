package agent

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/problem"
)

// ClosedPorts reports each service with published ports that no client can reach.
func (a *Agent) ClosedPorts(ctx context.Context) (all []problem.Problem) {
	var table *zone.Table
	_ = a.do(ctx, func(st *state) {
		table = st.planner.table // without it, the backends are unknown
		all = st.yieldedPorts()
	})
	backends := publishedBackends(table)

	cluster := a.Cluster.State()
	for id, s := range cluster.Services.All() {
		network, _ := cluster.Network(s.Network)
		all = append(all, policy.ClosedPorts(network, s.ServiceSpec, backends[id])...)
	}
	return sortProblems(all)
}

// yieldedPorts reports the local ports that this node would open, if they were not ingress ports of
// another service here.
func (st *state) yieldedPorts() (all []problem.Problem) {
	listed := st.nodes().listedPorts
	for _, n := range st.networks {
		for _, s := range n.services.current {
			for _, p := range s.Publish {
				if p.Mode == overlay.PublishLocal && slices.ContainsFunc(listed, p.Clashes) && len(s.On(st.Self).Backends) > 0 {
					all = append(all, problem.New(problem.PortConflict, problem.Service(n.def.Name, s.Name),
						"local port %s of service %s is closed on this node, because another service has it as an ingress port here", p, s.Name).
						Fix("move the backend to another node, or change a port; `heddle service ls` lists them"))
				}
			}
		}
	}
	return all
}

// publishedBackends returns the backends of the services that publish ports under a policy. It omits
// a network whose records are still arriving.
func publishedBackends(table *zone.Table) map[overlay.ServiceID][]policy.Party {
	if table == nil {
		return nil
	}

	backends := map[overlay.ServiceID][]policy.Party{}
	for _, z := range table.Zones() {
		if z.Fetching || !z.Policy.Enforced() {
			continue
		}

		servicesOf := map[overlay.EndpointID][]overlay.ServiceID{}
		for _, s := range z.Services() {
			if len(s.Publish) == 0 {
				continue
			}
			for _, b := range s.Backends {
				servicesOf[b.Endpoint] = append(servicesOf[b.Endpoint], s.ID)
			}
		}
		for r := range table.Members(z.ID) {
			for _, id := range servicesOf[r.Endpoint] {
				backends[id] = append(backends[id], policy.PartiesOf(r)...)
			}
		}
	}
	return backends
}
