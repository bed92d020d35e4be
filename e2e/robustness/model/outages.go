package model

import "slices"

// RecordsLost is the value of a blackout whose survivor loses the other nodes' saved records.
const RecordsLost = "records-lost"

// The events that tend to follow the start of a fault.
var (
	restrictions = []string{"service-allow", "service-allow", "service-unpublish", "service-rm", "policy-apply", "node-rm"}
	duringOutage = append([]string{"downtime", "downtime", "restart", "lose-records", "lose-records"}, restrictions...)
)

// outageEvents make a node act while it cannot ask some of the others.
var outageEvents = []event{
	{
		// A daemon restarts without the other nodes' saved records.
		name: "lose-records", weight: 6, takes: []string{"host"}, value: signals, then: restrictions, duringFault: true,
		allowed:   canRestartDaemon,
		interrupt: func(c *Cluster, _ Step) { c.catchingUp = true },
		apply: func(c *Cluster, s Step) {
			edit(c.Hosts, s.Host, func(h *Host) { h.lostRecords = len(c.Impaired()) > 0 })
		},
	},
	{
		name: "stop-workers", weight: 2, value: signals, then: []string{"restart", "lose-records", "node-rm"},
		apply: func(c *Cluster, _ Step) {
			for _, name := range c.Workers() {
				edit(c.Hosts, name, func(h *Host) { h.Fault = DaemonStopped })
			}
		},
	},
	{
		// All hosts lose power, and only one returns.
		name: "blackout", weight: 2, takes: []string{"host"}, value: oneOf("", RecordsLost), then: restrictions,
		allowed: func(c *Cluster, s Step) bool {
			return s.Host != NATedNode && len(names(c.Workloads, func(w Workload) bool { return w.Host == s.Host })) > 0
		},
		interrupt: func(c *Cluster, _ Step) { c.cutPower(Nodes...) },
		apply: func(c *Cluster, s Step) {
			c.cutPower(Nodes...)
			edit(c.Hosts, s.Host, func(h *Host) { h.Fault = Healthy })
			c.startStranded()
			c.beforeFault = c.clone() // no kernel has an earlier state
		},
	},
	{
		// An unreachable worker is removed, while its workloads may still run. The repair reinstalls it.
		name: "node-rm", weight: 8, takes: []string{"host"}, then: []string{"restart", "lose-records"}, duringFault: true,
		allowed: func(c *Cluster, s Step) bool {
			h := c.Hosts[s.Host]
			isUnreachable := h.Fault != Healthy && !c.hasPartialFault()
			return isUnreachable && !h.Manager && !h.Removed && c.canReplace(s.Host) && c.takesChanges()
		},
		apply: editHost(func(h *Host) { h.Removed = true }),
	},
}

func canRestartDaemon(c *Cluster, s Step) bool {
	h := c.Hosts[s.Host]
	return h.Fault == Healthy || h.Fault == Partitioned && !h.Removed
}

// Workers returns the nodes that are not managers.
func (c *Cluster) Workers() []string { return names(c.Hosts, func(h Host) bool { return !h.Manager }) }

// RemovedHosts returns the hosts that were removed during the current fault.
func (c *Cluster) RemovedHosts() []string {
	return names(c.Hosts, func(h Host) bool { return h.Removed })
}

// takesChanges reports whether a change of the cluster state must succeed. A lossy manager may be the leader.
func (c *Cluster) takesChanges() bool {
	return c.HasQuorum() && len(names(c.Hosts, func(h Host) bool { return h.Manager && h.Fault == Lossy })) == 0
}

// mayLackRecords reports whether a node may be unable to fetch the records of a peer that it has lost.
func (c *Cluster) mayLackRecords(node, peer string) bool {
	return node != peer && c.Hosts[node].lostRecords && !(c.Informed(node) && c.Informed(peer))
}

// mayLackEntries reports whether one of two nodes has had to apply a change without the other's records.
func (c *Cluster) mayLackEntries(a, b string) bool {
	return c.Hosts[a].changedSinceLoss && c.mayLackRecords(a, b) || c.Hosts[b].changedSinceLoss && c.mayLackRecords(b, a)
}

// isolateRemoved denies the direct paths between removed and informed nodes. Nothing is promised
// about other paths from a removed node.
func (c *Cluster) isolateRemoved(all Expectations) {
	isRemoved := func(host string) bool { return c.Hosts[host].Removed }
	for path := range all {
		ends := []string{c.Entry(path), c.Workloads[path.To].Host}
		if path.Route == Direct && slices.ContainsFunc(ends, isRemoved) && slices.ContainsFunc(ends, c.Informed) {
			all[path] = Expectation{}
		} else if isRemoved(c.Entry(path)) {
			delete(all, path)
		}
	}
}
