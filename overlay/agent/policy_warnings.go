package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// PolicyWarnings returns a line for each service in this node's networks that has backends which the
// policy cuts off.
func (a *Agent) PolicyWarnings(ctx context.Context) (lines []string) {
	var table *zone.Table
	_ = a.do(ctx, func(st *state) {
		table = st.planner.table
	})

	if table != nil {
		for _, z := range table.Zones() {
			lines = append(lines, cutOffWarnings(z, a.Cluster.State().NodeName)...)
		}
	}
	slices.Sort(lines)
	return lines
}

// cutOffWarnings returns a line for each service of a network with backends that no client may reach.
func cutOffWarnings(z *zone.Zone, nodeName func(overlay.NodeID) string) (lines []string) {
	for _, s := range z.Services() {
		var cutOff []string
		for _, b := range s.Backends {
			if b.IsCutOff() {
				cutOff = append(cutOff, nodeName(b.Node)+"/"+b.Workload)
			}
		}
		if len(cutOff) == 0 {
			continue
		}

		slices.Sort(cutOff)
		lines = append(lines, fmt.Sprintf(
			"the policy of network %s cuts off backends of service %s, because no rule allows a client to reach them on its ports: %s; add a rule, or add a tag with `heddle endpoint update NAME --tag-add TAG`",
			z.Name, s.Name, overlay.Several(cutOff)))
	}
	return lines
}
