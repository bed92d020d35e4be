package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// WorkloadProblems reports each local workload that names a service that does not exist, has a name
// without effect, or is a backend that its engine calls unhealthy, and each invalid lifecycle label.
func (a *Agent) WorkloadProblems(ctx context.Context) (all []problem.Problem) {
	_ = a.do(ctx, func(st *state) {
		for _, n := range st.networks {
			if _, err := health.ParseMode(n.def.Labels); err != nil {
				message := fmt.Sprintf("network %s has an %v", n.def.Name, err)
				all = append(all, problem.FromMessages(problem.InvalidLabel, problem.Network(n.def.Name), message)...)
			}
		}

		for _, e := range st.endpoints {
			n := st.network(e.Network)
			if e.state == overlay.EndpointReady && e.namesUnknownService(n) {
				all = append(all, st.unknownService(e, n))
			}
			all = append(all, st.nameWarnings(e, n)...)
			all = append(all, st.lifecycleProblems(e, n)...)
		}
	})
	return slices.Compact(sortProblems(all))
}

func sortProblems(all []problem.Problem) []problem.Problem {
	slices.SortFunc(all, func(a, b problem.Problem) int { return strings.Compare(a.Text, b.Text) })
	return all
}

func (st *state) unknownService(e *endpoint, n *network) problem.Problem {
	p := problem.New(problem.UnknownService, problem.Workload(e.Workload),
		"workload %s names service %q, which does not exist in network %s", e.Workload, e.Service, n.def.Name).
		Fix("check the name with `heddle service ls`")

	// A container's label names the service in all of its networks, so one is enough.
	for _, other := range st.endpoints {
		if other.Workload == e.Workload && other.Service == e.Service && !other.namesUnknownService(st.network(other.Network)) {
			return p.As(problem.Advice)
		}
	}
	return p
}

// lifecycleProblems reports an endpoint's invalid lifecycle label, and a backend that fails its engine's check.
func (st *state) lifecycleProblems(e *endpoint, n *network) []problem.Problem {
	subject := problem.Workload(e.Workload)
	if _, err := health.ParseMode(e.Labels); err != nil {
		return problem.FromMessages(problem.InvalidLabel, subject, fmt.Sprintf("workload %s has an %v", e.Workload, err))
	}

	status := health.Parse(e.Health)
	if status.Engine != health.ContainerUnhealthy || len(servicesOf(st.Cluster.State(), e.Network, e)) == 0 {
		return nil
	}
	effect := "do not use it"
	if (services.Candidate{Health: status}).Rank().Serves() {
		effect = "use it only as a last resort"
	}
	return []problem.Problem{problem.New(problem.UnhealthyBackend, subject,
		"container %s fails its health check, so its services in network %s %s", e.Workload, n.def.Name, effect).
		Fix("`docker inspect` or `podman inspect` shows the check's output")}
}

// namesUnknownService reports whether the endpoint names a service that its network does not have.
func (e *endpoint) namesUnknownService(n *network) bool {
	hasName := func(s *services.Service) bool { return s.Name == e.Service }
	return e.Service != "" && !slices.ContainsFunc(n.services.current, hasName)
}
