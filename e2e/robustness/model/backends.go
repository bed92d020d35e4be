package model

import (
	"math"
	"slices"
)

// Choice bounds the backends to which a node sends a service's new connections. In a healthy
// cluster, Must and May are the same.
type Choice struct {
	Must, May []string
	NeedsOne  bool // the node reaches a backend that it could use
}

// Admits reports whether a node may settle on these backends.
func (c Choice) Admits(active []string) bool {
	return isSubset(c.Must, active) && isSubset(active, c.May) && (len(active) > 0 || !c.NeedsOne)
}

func isSubset(some, all []string) bool {
	return !slices.ContainsFunc(some, func(name string) bool { return !slices.Contains(all, name) })
}

// Choice returns the choice of every informed node, once it has noticed the faults.
func (c *Cluster) Choice(service, network string) Choice {
	candidates := slices.DeleteFunc(c.knownBackends(service, network), func(name string) bool {
		return c.isDrained(name) || c.Hosts[c.Workloads[name].Host].Removed
	})

	bestPossible, bestCertain := math.MaxInt, math.MaxInt
	for _, name := range candidates {
		best, worst := c.rankRange(name, network)
		bestPossible, bestCertain = min(bestPossible, best), min(bestCertain, worst)
	}

	choice := Choice{NeedsOne: bestCertain < math.MaxInt}
	for _, name := range candidates {
		best, worst := c.rankRange(name, network)
		if worst <= bestPossible {
			choice.Must = append(choice.Must, name)
		}
		if best <= bestCertain {
			choice.May = append(choice.May, name)
		}
	}
	return choice
}

// rankRange bounds a backend's rank on an informed node, which may not even know an impaired host's.
func (c *Cluster) rankRange(backend, network string) (best, worst int) {
	host, rank := c.Workloads[backend].Host, c.rank(backend, network)
	switch fault := c.Hosts[host].Fault; {
	case c.Informed(host):
		return rank, rank
	case fault == PoweredOff, fault == Partitioned:
		return rank | rankUnreachable, math.MaxInt
	}
	return rank, math.MaxInt
}

// knownBackends includes those on a host that has lost power, because they remain the last resort.
func (c *Cluster) knownBackends(service, network string) []string {
	return names(c.Workloads, func(w Workload) bool {
		return w.Endpoints[network].Service == service && (!w.Stopped || c.Hosts[w.Host].Fault == PoweredOff)
	})
}

// isOut reports whether a backend certainly gets no new connections from a node.
func (c *Cluster) isOut(node, backend, network string) bool {
	return c.isDrained(backend) || c.Informed(node) && c.isOutranked(backend, network)
}

func (c *Cluster) isDrained(workload string) bool { return c.Hosts[c.Workloads[workload].Host].Drained }

// isOutranked reports whether all informed nodes know a better backend of the same service at every
// moment. A lossy node may make them suspect a healthy one.
func (c *Cluster) isOutranked(backend, network string) bool {
	isInformed := func(name string) bool { return c.Informed(c.Workloads[name].Host) }
	hasLoss := len(names(c.Hosts, func(h Host) bool { return h.Fault == Lossy })) > 0
	if !isInformed(backend) || hasLoss || c.catchingUp || !c.Upgraded() {
		return false
	}
	service := c.Workloads[backend].Endpoints[network].Service
	return slices.ContainsFunc(c.Backends(service, network), func(other string) bool {
		return isInformed(other) && !c.isDrained(other) && c.rank(other, network) < c.rank(backend, network)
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
	rankUnreachable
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
