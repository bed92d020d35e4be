package agent

import (
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
)

func (r *Row) allAliases() []string { return append(slices.Clip(r.Aliases), r.Wildcards...) }

func (r *Row) setAliases(all []string) { r.Aliases, r.Wildcards = overlay.SplitWildcards(all) }

// nameWarnings reports an endpoint's names that have no effect.
func (st *state) nameWarnings(e *endpoint, n *network) (lines []string) {
	z := st.planner.table.Zones()[e.Network]
	if z == nil || e.state != overlay.EndpointReady {
		return nil
	}

	if z.IsExternalService(e.Service) {
		lines = append(lines, fmt.Sprintf(
			"workload %s is not a backend of service %s in network %s, because that service is external; use another service",
			e.Workload, e.Service, n.def.Name))
	}

	for _, name := range append([]string{e.Workload}, e.allAliases()...) {
		s := z.ServiceWithAlias(strings.ToLower(name))
		switch {
		case s != nil && !s.Selects(new(e.record())):
			lines = append(lines, fmt.Sprintf(
				"the name %s of workload %s resolves to service %s/%s, whose alias takes precedence; use another name, or give this one to a service of the workload",
				name, e.Workload, n.def.Name, s.Name))
		case s == nil && overlay.IsWildcard(name) && !naming.AllowsWildcard(n.def.Labels, name):
			domains := append(naming.WildcardDomains(n.def.Labels), strings.TrimPrefix(name, "*."))
			lines = append(lines, fmt.Sprintf(
				"the alias %s of workload %s has no effect until network %s allows it; run `heddle network update %[3]s --label %s=%s`, or give the alias to a service",
				name, e.Workload, n.def.Name, naming.LabelWildcardDomains, strings.Join(domains, ",")))
		}
	}
	return lines
}
