//go:build linux

package daemon

import (
	"github.com/heddle-net/heddle/diag/failing/watcher"
	"github.com/heddle-net/heddle/overlay"
)

// newConnectionWatcher connects the watcher of failing connections to its sources.
func (d *Daemon) newConnectionWatcher() *watcher.Watcher {
	c := d.core
	return watcher.New(watcher.Config{
		Kernel: c.kernel, Store: c.store, Log: c.log,
		Table: c.resolver.Table, Endpoints: d.endpoints, NodeName: d.nameOfNode,
		SentPackets: d.meter.SentPackets, TakeLookups: c.resolver.TakeLookups, TakeRefusals: c.balancer.TakeRefusals,
		DeniedClients: c.flows.DeniedClients, SetFormerNames: c.resolver.SetFormerNames, Explain: d.explainFailure,
	})
}

// nameOfNode returns a member's name. Outside a cluster, only this node exists.
func (d *Daemon) nameOfNode(id overlay.NodeID) string {
	if m := d.membership.current(); m != nil {
		return m.state().Nodes[id].Name
	}
	return d.name()
}
