package agent

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Managers may have gone on without having heard of a lease: their disk was set back, or the others
// were lost. What this node's workloads have by it is asked for again, by name. What another node
// has got meanwhile is named.

// takeNewLease compares this node's lease in a network, as newer facts have it, with what workloads
// have. It is also called where the facts have none, and says whether the node stays in the
// network.
func takeNewLease(st *state, f *overlay.Facts, n *network) bool {
	id := n.def.ID
	_, has := f.Leases[id][st.Self]
	if has && n.compared {
		return true
	}
	_, there := f.Network(id)
	if !there || st.removed || n.def.Scope() == overlay.ScopeNode {
		return false
	}
	if len(st.endpoints.used(id)) == 0 {
		n.compared = has
		return false
	}
	if !has {
		n.leases, n.revision = f.Leases[id], f.Since(n.def)
		n.held.Update(overlay.Lease{})
	}
	lost := unleased(st, n)
	if n.compared = len(lost) == 0; !n.compared && !n.reclaiming {
		n.reclaiming = true
		st.later(func(a *Agent) { reclaimAddresses(a, n, id, lost) })
	}
	return true
}

// reclaimAddresses asks for addresses one by one: the others are had where one is another's.
func reclaimAddresses(a *Agent, n *network, id overlay.NetworkID, lost []netip.Addr) {
	again := false
	for _, ip := range lost {
		err := a.leases.request(a.life, id, 0, []netip.Addr{ip}, overlay.MAC{})
		if err != nil && a.life.Err() == nil {
			again = again || overlay.KindOf(err) == overlay.Unavailable
			a.Log.Warn("the managers do not know that a workload here has an address, and it can't be had again", "network", id, "address", ip, "err", err)
		}
	}
	_ = a.do(a.life, func(st *state) {
		n.reclaiming, n.compared = false, !again
		st.replan()
	})
}

// unleased are the addresses that workloads here have in a network, and that are not in this node's
// lease.
func unleased(st *state, n *network) (lost []netip.Addr) {
	for ip := range st.endpoints.used(n.def.ID) {
		if !n.held.Has(ip) {
			lost = append(lost, ip)
		}
	}
	slices.SortFunc(lost, netip.Addr.Compare)
	return lost
}

// unleasedLines names the workloads with such addresses.
func unleasedLines(st *state) (lines []string) {
	for _, e := range st.endpoints {
		n := st.networks[e.Network]
		for _, ip := range e.IPs {
			if n != nil && !n.held.Has(ip) {
				lines = append(lines, fmt.Sprintf("workload %s has address %s of network %s, which is not leased to this node any more; detach it, and attach it again",
					e.Workload, ip, n.def.Name))
			}
		}
	}
	slices.Sort(lines)
	return lines
}
