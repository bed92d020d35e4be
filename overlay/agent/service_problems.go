package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// ServiceProblems returns a line for each service in this node's networks that has no working
// backend, for each local workload that names a service that does not exist, and for each local
// backend that its engine reports as unhealthy.
func (a *Agent) ServiceProblems(ctx context.Context) (lines []string) {
	_ = a.do(ctx, func(st *state) {
		for _, n := range st.networks {
			// Backends are tracked only while the network is set up on this node.
			if st.endpoints.anyReadyIn(n.def.ID) && !n.isUnsettled() {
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
			if e.Health == health.ContainerUnhealthy && len(servicesOf(st.Cluster.State(), e.Network, e)) > 0 {
				lines = append(lines, fmt.Sprintf(
					"container %s fails its health check, so its services in network %s do not use it; `docker inspect` or `podman inspect` shows the check's output",
					e.Workload, n.def.Name))
			}
		}
	})

	slices.Sort(lines)
	return lines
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

// noBackendWarnings returns a line for each service that has no active backend.
func (st *state) noBackendWarnings(n *network) (lines []string) {
	for _, s := range n.services.current {
		if slices.ContainsFunc(s.Backends, func(b services.Backend) bool { return b.Active }) {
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
