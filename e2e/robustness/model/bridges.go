package model

import "slices"

// The bridges of two Compose projects. Docker orders a container's networks by name, and gives the
// default route and the published ports to the first.
const (
	FirstBridge = "app_default" // before all of heddle's networks
	LastBridge  = "www_default" // after them
)

// BridgeAliases has the name of every container on a bridge. On the first one, it is also the name of
// an unrelated workload that most plans attach.
var BridgeAliases = map[string]string{FirstBridge: "w2", LastBridge: "neighbor"}

// bridgeEvents put containers on one of Docker's own bridges, beside their heddle networks.
var bridgeEvents = []event{
	{
		name: "bridge-connect", weight: 14, takes: []string{"name"}, value: oneOf(FirstBridge, FirstBridge, LastBridge),
		then: []string{"docker-restart", "restart", "stop", "check"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return w.Kind == Container && !w.Stopped && w.Bridge == "" && BridgeAliases[s.Value] != ""
		},
		apply: setBridge,
	},
	{
		name: "bridge-disconnect", weight: 3, takes: []string{"name"},
		allowed: func(c *Cluster, s Step) bool { return c.Workloads[s.Name].Bridge != "" && !c.Workloads[s.Name].Stopped },
		apply:   setBridge,
	},
}

func setBridge(c *Cluster, s Step) {
	edit(c.Workloads, s.Name, func(w *Workload) { w.Bridge = s.Value })
}

// overBridge returns the receiver of traffic that Docker's bridge carries. No setting of heddle applies to it.
func overBridge(name string) receiver {
	return receiver{name: name, mayReceive: true, mustReceive: true, way: FirstBridge}
}

// expectBridgeName promises that a name on Docker's bridge keeps its meaning. Unless a policy restricts
// the container, that does not need heddle's daemon.
func (c *Cluster) expectBridgeName(all Expectations, from string) {
	w := c.Workloads[from]
	if w.Bridge == "" {
		return
	}

	alias := BridgeAliases[w.Bridge]
	e := c.expectLookup(from, alias, true)
	isRestricted := slices.ContainsFunc(w.Networks(), func(network string) bool { return c.Networks[network].Policy.Enforced() })
	if !isRestricted {
		e.Promise = max(e.Promise, Eventually)
	}
	all[Path{Route: Lookup, From: from, To: alias, Network: w.Bridge}] = e
}
