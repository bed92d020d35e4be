package agent

import (
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/problem"
)

func (r *Row) allAliases() []string { return append(slices.Clip(r.Aliases), r.Wildcards...) }

func (r *Row) setAliases(all []string) { r.Aliases, r.Wildcards = overlay.SplitWildcards(all) }

// nameWarnings reports an endpoint's names that have no effect.
func (st *state) nameWarnings(e *endpoint, n *network) (found []problem.Problem) {
	z := st.planner.table.Zones()[e.Network]
	if z == nil || e.state != overlay.EndpointReady {
		return nil
	}

	if z.IsExternalService(e.Service) {
		found = append(found, problem.New(problem.ShadowedName, problem.Workload(e.Workload),
			"workload %s is not a backend of service %s in network %s, because that service is external",
			e.Workload, e.Service, n.def.Name).
			Fix("use another service"))
	}

	for _, name := range append([]string{e.Workload}, e.allAliases()...) {
		s := z.ServiceWithAlias(strings.ToLower(name))
		switch {
		case s != nil && !s.Selects(new(e.record())):
			found = append(found, problem.New(problem.ShadowedName, problem.Workload(e.Workload),
				"the name %s of workload %s resolves to service %s/%s, whose alias takes precedence",
				name, e.Workload, n.def.Name, s.Name).
				Fix("use another name, or give this one to a service of the workload"))
		case s == nil && overlay.IsWildcard(name) && !naming.AllowsWildcard(n.def.Labels, name):
			domains := append(naming.WildcardDomains(n.def.Labels), strings.TrimPrefix(name, "*."))
			found = append(found, problem.New(problem.ShadowedName, problem.Workload(e.Workload),
				"the alias %s of workload %s has no effect until network %s allows it",
				name, e.Workload, n.def.Name).
				Fix("run `heddle network update %s --label %s=%s`, or give the alias to a service",
					n.def.Name, naming.LabelWildcardDomains, strings.Join(domains, ",")))
		}
	}
	return found
}
