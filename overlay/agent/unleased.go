package agent

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// The managers can lose a lease if they are restored from a backup or recover from quorum loss. The
// node then requests the addresses that its workloads use again, and reports those that were leased
// to another node in the meantime.

// reconcileLease compares the node's lease in the cluster state, which may be missing, with the
// addresses in use, and requests any that it lacks. It reports whether the node must stay in the network.
func (st *state) reconcileLease(cluster *overlay.ClusterState, n *network) bool {
	id := n.def.ID
	_, leased := cluster.Leases[id][st.Self]
	if leased && n.leaseChecked {
		return true
	}

	_, exists := cluster.Network(id)
	if !exists || st.removed || n.def.Scope() == overlay.ScopeNode {
		return false
	}
	if len(st.endpoints.usedAddrs(id)) == 0 {
		n.leaseChecked = leased
		return false
	}

	if !leased {
		n.leases = cluster.Leases[id]
		n.revision = cluster.Since(n.def)
		n.addrs.Update(overlay.Lease{})
	}
	missing := st.unleasedAddrs(n)
	n.leaseChecked = len(missing) == 0
	if len(missing) > 0 && !n.reclaiming {
		n.reclaiming = true
		st.spawn(func(a *Agent) { a.reclaimAddresses(n, id, missing) })
	}
	return true
}

// reclaimAddresses requests addresses one at a time, so that a conflict on one does not fail the
// rest.
func (a *Agent) reclaimAddresses(n *network, id overlay.NetworkID, missing []netip.Addr) {
	retry := false
	for _, ip := range missing {
		err := a.leases.request(a.runCtx, id, 0, []netip.Addr{ip}, overlay.MAC{})
		if err != nil && a.runCtx.Err() == nil {
			retry = retry || overlay.KindOf(err) == overlay.Unavailable
			a.Log.Warn("failed to lease a workload's address again after the managers lost the lease",
				"network", id, "address", ip, "err", err)
		}
	}

	_ = a.do(a.runCtx, func(st *state) {
		n.reclaiming = false
		n.leaseChecked = !retry
		st.replan()
	})
}

// unleasedAddrs returns the addresses that local workloads use but that are not in the node's lease.
func (st *state) unleasedAddrs(n *network) (missing []netip.Addr) {
	for ip := range st.endpoints.usedAddrs(n.def.ID) {
		if !n.addrs.Has(ip) {
			missing = append(missing, ip)
		}
	}
	slices.SortFunc(missing, netip.Addr.Compare)
	return missing
}

// unleasedProblems reports each workload address that is not in the node's lease.
func (st *state) unleasedProblems() (all []problem.Problem) {
	for _, e := range st.endpoints {
		n := st.networks[e.Network]
		for _, ip := range e.IPs {
			if n != nil && !n.addrs.Has(ip) {
				all = append(all, problem.New(problem.AddressUnleased, problem.Workload(e.Workload),
					"workload %s has address %s in network %s, which is no longer leased to this node", e.Workload, ip, n.def.Name).
					Fix("detach it and attach it again"))
			}
		}
	}
	return sortProblems(all)
}
