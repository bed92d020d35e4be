package judge

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/traefik"
)

// Lost reports the local workloads that have lost their namespace, unless a container engine will attach
// them again.
func Lost(endpoints []overlay.Endpoint) (all []problem.Problem) {
	for _, e := range endpoints {
		if e.State == overlay.EndpointLost && !IsEngines(e) {
			all = append(all, problem.New(problem.NamespaceLost, problem.Workload(e.Name),
				"the network namespace of workload %s (%s) is gone, and its addresses are kept for 10 minutes", e.Name, e.Namespace).
				Fix("attach it again, or run `heddle detach %s`", e.Name))
		}
	}
	return slices.Compact(all)
}

// IsEngines reports whether an endpoint returns with its container's next start.
func IsEngines(e overlay.Endpoint) bool {
	return e.Container.ID != "" || e.Labels[overlay.LabelDockerEndpoint] != ""
}

// Drained reminds the operator of the workloads that are out of service.
func Drained(endpoints []overlay.Endpoint) (all []problem.Problem) {
	for _, e := range endpoints {
		if e.Health == overlay.HealthOutOfService {
			all = append(all, problem.New(problem.WorkloadDrained, problem.Workload(e.Name), "workload %s is drained", e.Name).
				Fix("to return it to service, run `heddle endpoint activate %s`", e.Name))
		}
	}
	return slices.Compact(all)
}

// Workload is a local endpoint that is in service, with what sends connections to it.
type Workload struct {
	overlay.Endpoint
	Network  *overlay.Network
	Services []*services.Service // those of which it is a healthy, active backend
	HasProxy bool                // Traefik reads the labels in its network
}

// Workloads returns the endpoints that are in service.
func Workloads(endpoints []overlay.Endpoint, zones map[overlay.NetworkID]*zone.Zone) (all []Workload) {
	servicesOf := map[overlay.EndpointID][]*services.Service{}
	for _, e := range endpoints {
		servicesOf[e.ID] = nil
	}
	hasProxy := map[overlay.NetworkID]bool{}
	for id, z := range zones {
		hasProxy[id] = z.HasProxy()
		for _, s := range z.Services() {
			for _, b := range s.Backends {
				if own, isLocal := servicesOf[b.Endpoint]; isLocal && b.Active && b.Reason == "" {
					servicesOf[b.Endpoint] = append(own, s)
				}
			}
		}
	}

	for _, e := range endpoints {
		inService := e.State == overlay.EndpointReady && (e.Health == "" || e.Health == overlay.HealthHealthy)
		if z := zones[e.NetworkID]; z != nil && inService {
			all = append(all, Workload{Endpoint: e, Network: &z.Network, Services: servicesOf[e.ID], HasProxy: hasProxy[z.ID]})
		}
	}
	return all
}

// Routes reports the workload's Traefik labels if they are invalid. The proxy's node reports that too.
func (w Workload) Routes() []problem.Problem {
	if !w.HasProxy {
		return nil
	}
	return traefik.CheckWorkload(w.Name, w.Labels)
}

// GatewayAsClient warns a backend of an ingress port that it cannot tell outside clients from its
// neighbors. translated has the backends in its network whose clients get the gateway's address.
func (w Workload) GatewayAsClient(translated []datapath.SNAT) []problem.Problem {
	i := slices.IndexFunc(w.Services, func(s *services.Service) bool { return len(s.Publish) > 0 })
	j := slices.IndexFunc(translated, func(s datapath.SNAT) bool { return w.hasAddr(s.Backend) })
	if i < 0 || j < 0 || w.Host || w.Network.Internal {
		return nil
	}

	gateway := translated[j].Source
	return []problem.Problem{problem.New(problem.GatewayAsClient, problem.Service(w.NetworkName, w.Services[i].Name),
		"outside clients of service %s appear to %s as the gateway %s, because its default route is not in network %s: a server that trusts its subnet, as Postfix may, trusts everyone",
		w.Services[i].Name, w.Name, gateway, w.NetworkName).
		Fix("do not trust %s, or give network %s the highest `gw_priority`, which also moves the container's names and outbound traffic there",
			gateway, w.NetworkName)}
}

func (w Workload) hasAddr(a netip.Addr) bool { return a == w.IPv4.Addr() || a == w.IPv6.Addr() }
