package model

import "slices"

// ActiveBackends returns the backends that get a service's new connections in a healthy cluster.
func (c *Cluster) ActiveBackends(service, network string) []string {
	return slices.DeleteFunc(c.Backends(service, network), func(name string) bool { return c.isOut(name, network) })
}

// isOut reports whether a backend certainly gets no new connections.
func (c *Cluster) isOut(backend, network string) bool {
	return c.isDrained(backend) || c.isOutranked(backend, network)
}

func (c *Cluster) isDrained(workload string) bool { return c.Hosts[c.Workloads[workload].Host].Drained }

// isOutranked reports whether all nodes know a better backend of the same service. During a fault
// they may not reach that one, and the release does not rank by the policy.
func (c *Cluster) isOutranked(backend, network string) bool {
	if len(c.Impaired()) > 0 || !c.Upgraded() {
		return false
	}
	service := c.Workloads[backend].Endpoints[network].Service
	return slices.ContainsFunc(c.Backends(service, network), func(other string) bool {
		return !c.isDrained(other) && c.rank(other, network) < c.rank(backend, network)
	})
}

// HasOutrankedBackend reports whether the ranking keeps any backend out of its service.
func (c *Cluster) HasOutrankedBackend() bool {
	for name, s := range c.Services {
		for _, network := range s.Networks {
			if slices.ContainsFunc(c.Backends(name, network), func(backend string) bool { return c.isOutranked(backend, network) }) {
				return true
			}
		}
	}
	return false
}

// Each drawback of a backend outweighs those before it.
const (
	rankLossy = 1 << iota
	rankFailing
	rankStopping
	rankSilent
	rankCutOff
)

// rank is lower for a better backend, on a node that reaches it.
func (c *Cluster) rank(backend, network string) (rank int) {
	w := c.Workloads[backend]
	for drawback, applies := range map[int]bool{
		rankFailing: w.Health == Failing, rankStopping: w.Stopping, rankCutOff: c.isCutOff(w.Endpoints[network], network),
	} {
		if applies {
			rank |= drawback
		}
	}
	return rank
}

// isCutOff reports whether an enforced policy has no rule that leads to a backend on its service's ports.
func (c *Cluster) isCutOff(backend Options, network string) bool {
	policy := c.Networks[network].Policy
	return policy.Enforced() && !slices.ContainsFunc(policy.rules(), func(r rule) bool {
		coversPort := r.port != string(UDP) || !c.Services[backend.Service].TCPOnly
		return coversPort && matches(r.to, backend.Tag)
	})
}

// IsReplaced reports whether a workload is a backend, and all nodes know a better one for each of its services.
func (c *Cluster) IsReplaced(workload string) (replaced bool) {
	for network, e := range c.Workloads[workload].Endpoints {
		if !slices.Contains(c.Services[e.Service].Networks, network) {
			continue
		}
		if replaced = c.isOutranked(workload, network); !replaced {
			return false
		}
	}
	return replaced
}
