package agent

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
)

// PolicyWarnings reports each service in this node's networks that has backends which the
// policy cuts off.
func (a *Agent) PolicyWarnings(ctx context.Context) (all []problem.Problem) {
	var table *zone.Table
	_ = a.do(ctx, func(st *state) {
		table = st.planner.table
	})

	if table != nil {
		for _, z := range table.Zones() {
			all = append(all, cutOffWarnings(z, a.Cluster.State().NodeName)...)
		}
	}
	return sortProblems(all)
}

// cutOffWarnings reports each service of a network with backends that no client may reach.
func cutOffWarnings(z *zone.Zone, nodeName func(overlay.NodeID) string) (all []problem.Problem) {
	for _, s := range z.Services() {
		var cutOff []string
		for _, b := range s.Backends {
			if b.IsCutOff() {
				cutOff = append(cutOff, nodeName(b.Node)+"/"+b.Workload)
			}
		}
		if len(cutOff) == 0 || s.MayHaveNoClients() {
			continue
		}

		slices.Sort(cutOff)
		all = append(all, problem.New(problem.PolicyCutsOff, problem.Service(z.Name, s.Name),
			"the policy of network %s cuts off backends of service %s, because no rule allows a client to reach them on its ports: %s",
			z.Name, s.Name, overlay.Several(cutOff)).
			Fix("add a rule, or add a tag with `heddle endpoint update NAME --tag-add TAG`"))
	}
	return all
}
