package judge

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Unhealthy reports the containers that fail their health check, and for which no other workload stands in.
// A service has its own problems.
func Unhealthy(endpoints []overlay.Endpoint, zones map[overlay.NetworkID]*zone.Zone) (all []problem.Problem) {
	isCovered := map[string]bool{} // by the name of each unhealthy workload
	for _, e := range endpoints {
		z := zones[e.NetworkID]
		if z == nil || isOneOff(e.Labels) || health.Parse(e.Health).Engine != health.ContainerUnhealthy {
			continue
		}
		hasStandIn := z.HasHealthy(e.Name) || slices.ContainsFunc(e.Aliases, z.HasHealthy)
		isCovered[e.Name] = isCovered[e.Name] || e.Service != "" || z.Fetching || hasStandIn
	}

	for name, covered := range isCovered {
		if !covered {
			all = append(all, problem.New(problem.Unhealthy, problem.Workload(name),
				"container %s fails its health check, and no healthy workload has its name", name).
				Fix("`docker inspect` or `podman inspect` shows the check's output"))
		}
	}
	return all
}
