package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// ServiceProblems returns a line for each service in this node's networks that has no healthy
// backend, for each local workload that names a service that does not exist, for each local
// backend that its engine reports as unhealthy, and for each invalid lifecycle label.
func (a *Agent) ServiceProblems(ctx context.Context) (lines []string) {
	_ = a.do(ctx, func(st *state) {
		for _, n := range st.networks {
			if _, err := health.ParseMode(n.def.Labels); err != nil {
				lines = append(lines, fmt.Sprintf("network %s has an %v", n.def.Name, err))
			}
			// Backends are tracked only while the network is set up on this node.
			if st.endpoints.anyReadyIn(n.def.ID) && !n.fetch.isAwaited() {
				lines = append(lines, st.noBackendWarnings(n)...)
			}
		}

		for _, e := range st.endpoints {
			n := st.network(e.Network)
			if e.state == overlay.EndpointReady && e.namesUnknownService(n) {
				lines = append(lines, fmt.Sprintf(
					"workload %s names service %q, which does not exist in network %s; check the name with `heddle service ls`",
					e.Workload, e.Service, n.def.Name))
			}
			lines = append(lines, st.nameWarnings(e, n)...)
			lines = append(lines, st.lifecycleWarnings(e, n)...)
		}
	})

	slices.Sort(lines)
	return slices.Compact(lines)
}

// lifecycleWarnings reports an endpoint's invalid lifecycle label, and a backend that fails its engine's check.
func (st *state) lifecycleWarnings(e *endpoint, n *network) []string {
	if _, err := health.ParseMode(e.Labels); err != nil {
		return []string{fmt.Sprintf("workload %s has an %v", e.Workload, err)}
	}

	status := health.Parse(e.Health)
	if status.Engine != health.ContainerUnhealthy || len(servicesOf(st.Cluster.State(), e.Network, e)) == 0 {
		return nil
	}
	effect := "do not use it"
	if (services.Candidate{Health: status}).Rank().Serves() {
		effect = "use it only as a last resort"
	}
	return []string{fmt.Sprintf(
		"container %s fails its health check, so its services in network %s %s; `docker inspect` or `podman inspect` shows the check's output",
		e.Workload, n.def.Name, effect)}
}

// namesUnknownService reports whether the endpoint names a service that its network does not have.
func (e *endpoint) namesUnknownService(n *network) bool {
	hasName := func(s *services.Service) bool { return s.Name == e.Service }
	return e.Service != "" && !slices.ContainsFunc(n.services.current, hasName)
}

// anyReadyIn reports whether a ready endpoint is in the network.
func (all endpoints) anyReadyIn(id overlay.NetworkID) bool {
	for _, e := range all {
		if e.Network == id && e.state == overlay.EndpointReady {
			return true
		}
	}
	return false
}

// noBackendWarnings returns a line for each service that has no active backend, or only a last resort.
func (st *state) noBackendWarnings(n *network) (lines []string) {
	for _, s := range n.services.current {
		if lastResorts := s.LastResorts(st.Cluster.State().NodeName); len(lastResorts) > 0 {
			lines = append(lines, fmt.Sprintf(
				"service %s in network %s uses a last resort, because it has no better backend: %s; run `heddle service ps %[2]s/%[1]s`",
				s.Name, n.def.Name, overlay.Several(lastResorts)))
		}
		if s.IsExternal() || slices.ContainsFunc(s.Backends, func(b services.Backend) bool { return b.Active }) {
			continue
		}
		var why string
		if len(s.Backends) > 0 {
			why = ": " + overlay.Several(s.Inactive(st.Cluster.State().NodeName))
		}
		lines = append(lines, fmt.Sprintf(
			"service %s in network %s has no working backend%s; run `heddle service ps %[2]s/%[1]s`",
			s.Name, n.def.Name, why))
	}
	return lines
}
