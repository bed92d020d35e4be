package model

import "slices"

// CloseAfter is the value of --close-after for every service that has it.
const CloseAfter = "10s"

var failoverEvents = []event{
	pairFault("partition-pair", PairPartitioned),
	pairFault("block-vxlan", VXLANBlocked),
	pairFault("block-wireguard", WireGuardBlocked, Encryption),
	{
		name: "loss", weight: 2, takes: []string{"host"}, then: restrictions,
		apply: editHost(func(h *Host) { h.Fault = Lossy }),
	},
	{
		name: "close-after", weight: 4, takes: []string{"service"}, then: []string{"partition", "block-vxlan", "stop"},
		allowed: func(c *Cluster, s Step) bool {
			service, exists := c.Services[s.Service]
			return exists && !service.ClosesConnections
		},
		apply: editService(func(service *Service, _ Step) { service.ClosesConnections = true }),
	},
}

// pairFault returns an event between a step's host and the node in its value.
func pairFault(name string, fault Fault, needs ...Feature) event {
	return event{
		name: name, weight: 2, needs: needs, takes: []string{"host"}, value: oneOf(Nodes[:len(Nodes)-1]...), then: restrictions,
		allowed: func(c *Cluster, s Step) bool {
			mayBreakRaft := fault == PairPartitioned && c.Hosts[s.Host].Manager // it uses no relay
			hasWorkloads := len(names(c.Workloads, func(w Workload) bool { return w.Host == s.Host })) > 0
			return slices.Contains(Nodes, s.Value) && s.Value != s.Host && hasWorkloads && !mayBreakRaft
		},
		apply: func(c *Cluster, s Step) {
			edit(c.Hosts, s.Host, func(h *Host) { h.Fault, h.Peer = fault, s.Value })
		},
	}
}

// hasPartialFault reports whether an impaired node may hear of some changes, and miss others.
func (c *Cluster) hasPartialFault() bool {
	return len(names(c.Hosts, func(h Host) bool { return h.Peer != "" || h.Fault == Lossy })) > 0
}

// link is the state of the data path between two nodes.
type link int

const (
	working link = iota
	relayed
	lossy
	silent
)

func (c *Cluster) link(a, b string, encrypted bool) link {
	if a == b && c.Hosts[a].Fault != PoweredOff {
		return working
	}
	return max(c.Hosts[a].linkTo(b, encrypted), c.Hosts[b].linkTo(a, encrypted))
}

func (h Host) linkTo(peer string, encrypted bool) link {
	switch {
	case h.Fault == PoweredOff, h.Fault == Partitioned, h.Removed:
		return silent
	case h.Fault == Lossy:
		return lossy
	case h.Peer == peer && encrypted && h.Fault != VXLANBlocked:
		return relayed
	case h.Peer == peer && !encrypted && h.Fault != WireGuardBlocked:
		return silent
	}
	return working
}

// connected reports whether the underlay carries all packets between two nodes.
func (c *Cluster) connected(a, b string) bool {
	return c.link(a, b, false) == working && c.link(a, b, true) == working
}

// across returns a workload as a receiver at the end of the data path from a node.
func (c *Cluster) across(node, network string, r receiver) receiver {
	w := c.Workloads[r.name]
	service := c.Services[w.Endpoints[network].Service]
	closes := service.ClosesConnections && slices.Contains(service.Networks, network)

	r.mustReceive = r.mustReceive && !c.mayLackEntries(node, w.Host)
	switch c.link(node, w.Host, c.Networks[network].Encrypted) {
	case relayed:
		r.isRelayed = true
		if closes { // a slow machine may need longer than that to find a relay
			r.way += " through a relay"
		}
	case lossy:
		r.mustReceive = false
	case silent:
		mayUseRelay := node == NATedNode || w.Host == NATedNode // where a stopped daemon looks the same
		r.mustReceive, r.isReset = false, closes && r.mustReceive && !mayUseRelay
	}
	return r
}

// avoids reports whether a node cannot reach a backend, and reaches one that outranks it therefore.
func (c *Cluster) avoids(node, backend, network string) bool {
	if c.Hosts[node].Fault == DaemonStopped {
		return false
	}
	if c.Hosts[node].Fault == Lossy { // all of its paths are alike
		return false
	}

	drawback := func(name string) int {
		l := c.link(node, c.Workloads[name].Host, c.Networks[network].Encrypted)
		return map[link]int{lossy: rankLossy, silent: rankSilent}[l]
	}
	service := c.Workloads[backend].Endpoints[network].Service
	return drawback(backend) != 0 && slices.ContainsFunc(c.Backends(service, network), func(other string) bool {
		return drawback(other) == 0 && !c.isDrained(other) && c.rank(other, network) < c.rank(backend, network)|drawback(backend)
	})
}

// WhileRestarting returns what holds until a node's new daemon has noticed the faults. That daemon may
// also have been a relay.
func (c *Cluster) WhileRestarting(node string, all Expectations) Expectations {
	relaxed := Expectations{}
	for path, e := range all {
		balances := c.Entry(path) == node
		awaitsRecords := c.catchingUp && path.Route == Lookup
		if balances && (len(e.Avoided) > 0 || awaitsRecords) || e.Relayed {
			e.Promise = NoPromise
		}
		relaxed[path] = e
	}
	return relaxed
}
