//go:build linux

package daemon

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/diag/failing/watcher"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// newConnectionWatcher connects the watcher of failing connections to its sources.
func (d *Daemon) newConnectionWatcher() *watcher.Watcher {
	c := d.core
	return watcher.New(watcher.Config{
		Kernel: c.kernel, Store: c.store, Log: c.log,
		Table: c.resolver.Table, Endpoints: d.endpoints, NodeName: d.nameOfNode, Requiring: d.requiringNetworks,
		SentPackets: d.meter.SentPackets, TakeLookups: c.resolver.TakeLookups, TakeRefusals: c.balancer.TakeRefusals,
		DeniedClients: c.flows.DeniedClients, SetFormerNames: c.resolver.SetFormerNames, Explain: d.explainFailure,
	})
}

func (d *Daemon) requiringNetworks() (all []overlay.Network) {
	for _, n := range (dockerNode{d}).Networks() {
		if n.Labels[problem.LabelRequired] != "" {
			all = append(all, n)
		}
	}
	slices.SortFunc(all, func(a, b overlay.Network) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// nameOfNode returns a member's name. Outside a cluster, only this node exists.
func (d *Daemon) nameOfNode(id overlay.NodeID) string {
	if m := d.membership.current(); m != nil {
		return m.state().Nodes[id].Name
	}
	return d.name()
}
