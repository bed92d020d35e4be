package state

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// signedLease is a decoded lease with its signed form.
type signedLease struct {
	overlay.Lease
	signed overlay.Signed
}

// leasesByNode holds the leases of one network.
type leasesByNode map[overlay.NodeID]signedLease

// decodeLease decodes a lease without verifying its signature.
func decodeLease(signed overlay.Signed) (lease signedLease, ok bool) {
	lease.signed = signed
	err := signed.Decode(overlay.DomainLease, &lease.Lease)
	return lease, err == nil
}

// collectLeases adds the valid leases of a report to newest, which keeps one per network and node.
func (m *merger) collectLeases(newest map[overlay.NetworkID]leasesByNode, reported []overlay.Signed) {
	for _, signed := range reported {
		lease, err := m.trust().CheckLease(signed)
		if err != nil {
			continue
		}

		if newest[lease.Network] == nil {
			newest[lease.Network] = leasesByNode{}
		}
		if leases := newest[lease.Network]; lease.Index > leases[lease.Node].Index {
			leases[lease.Node] = signedLease{Lease: lease, signed: signed}
		}
	}
}

// adoptLeases adopts those reported leases of a network that are newer than the local ones.
func (m *merger) adoptLeases(id overlay.NetworkID, reported leasesByNode) {
	row, exists := m.Networks[id]
	if !exists {
		return
	}

	leases := leasesByNode{}
	for node, signed := range row.Leases {
		if lease, ok := decodeLease(signed); ok {
			leases[node] = lease
		}
	}

	adopted := m.replaceOlderLeases(row.Network, leases, reported)
	if m.isLate() && m.mergeEarlierLease(row, leases, reported[m.lateNode]) {
		adopted++
	}
	if adopted == 0 && !m.updatedNetworks[id] {
		return
	}

	m.Learned.Leases += adopted
	m.Networks[id] = m.withLeases(row, leases)
}

// replaceOlderLeases stores in leases the reported ones that are newer and valid, and returns their
// number.
func (m *merger) replaceOlderLeases(n overlay.Network, leases, reported leasesByNode) (replaced int) {
	for id, lease := range reported {
		node, isMember := m.Nodes[id]
		if !isMember || lease.Index <= leases[id].Index || !lease.Key.Equal(node.Key) {
			continue
		}
		if err := checkGrants(n, lease.Grants); err != nil {
			m.noteLost("addresses of node %s in network %s: %v; add its subnet with `heddle network update %s --subnet CIDR`",
				node.Name, n.Name, err, n.Name)
			continue
		}

		leases[id] = lease
		replaced++
	}
	return replaced
}

// mergeEarlierLease adds to the late node's current lease the addresses that it held in an earlier
// epoch and that are still free. It reports whether it added any.
func (m *merger) mergeEarlierLease(row snapshotNetwork, leases leasesByNode, earlier signedLease) bool {
	current := leases[m.lateNode]
	if earlier.Index >= current.Index || checkGrants(row.Network, earlier.Grants) != nil {
		return false
	}

	own := &ipam.Set{}
	takeFree(own, current.Grants)
	missing := takeFree(own, earlier.Grants)

	taken := m.unleasable(row)
	for _, lease := range leases {
		takeFree(taken, lease.Grants)
	}
	regained := takeFree(taken, missing)
	if !slices.Equal(missing, regained) {
		m.noteLostAddresses(row.Network, current.Node)
	}
	if len(regained) == 0 {
		return false
	}

	current.Grants = append(slices.Clip(current.Grants), regained...)
	current.signed = m.signLease(current)
	leases[m.lateNode] = current
	return true
}

// withLeases returns the network's row with the given leases, trimmed so that no address is assigned
// twice. If two leases contain the same address, the newer one keeps it.
func (m *merger) withLeases(row snapshotNetwork, leases leasesByNode) snapshotNetwork {
	newestFirst := slices.SortedFunc(maps.Values(leases), func(a, b signedLease) int {
		return cmp.Or(cmp.Compare(b.Index, a.Index), cmp.Compare(a.Node, b.Node))
	})

	taken := m.unleasable(row)
	trimmed := map[overlay.NodeID]overlay.Signed{}
	for _, lease := range newestFirst {
		trimmed[lease.Node] = m.trimLease(taken, lease, row.Network)
	}
	if m.forked {
		m.keepLocalGrants(taken, row.Leases, trimmed)
	}

	var cooling []cooldown
	for _, c := range row.Cooling {
		cooling = append(cooling, c.without(taken)...)
	}

	row.Leases = trimmed
	row.Cooling = cooling
	return row
}

// unleasable returns the addresses of a network that no lease may contain: reserved addresses,
// virtual IPs and fenced addresses.
func (m *merger) unleasable(row snapshotNetwork) *ipam.Set {
	taken := &ipam.Set{}
	for _, subnet := range row.Network.Subnets {
		for _, r := range ipam.Reserved(subnet).Ranges() {
			taken.Add(r)
		}
	}

	for _, s := range m.Services {
		if s.Network != row.Network.ID {
			continue
		}
		for _, r := range singleRanges(s.VIPs) {
			taken.Add(r)
		}
	}

	for _, grants := range row.Fenced {
		for _, g := range grants {
			taken.Add(rangeOf(g))
		}
	}
	return taken
}

// trimLease removes the taken addresses from a lease and adds the remaining ones to taken.
func (m *merger) trimLease(taken *ipam.Set, lease signedLease, n overlay.Network) overlay.Signed {
	remaining := takeFree(taken, lease.Grants)
	if slices.Equal(remaining, lease.Grants) {
		return lease.signed
	}

	if !slices.Contains(m.removedNodes, lease.Node) {
		m.noteLostAddresses(n, lease.Node)
	}
	lease.Grants = remaining
	return m.signLease(lease)
}

func (m *merger) noteLostAddresses(n overlay.Network, node overlay.NodeID) {
	m.noteLost("addresses of node %s in network %s: they are also assigned elsewhere; restart its workloads in that network",
		m.Nodes[node].Name, n.Name)
}

// signLease re-signs a lease whose grants have changed.
func (m *merger) signLease(lease signedLease) overlay.Signed {
	lease.Index = m.Applied
	signed, err := overlay.Sign(overlay.DomainLease, m.signingKey(), lease.Lease)
	if err != nil { // too many ranges for one signed statement
		return lease.signed
	}
	return signed
}

// keepLocalGrants adds to each merged lease the addresses that the node had in this manager's
// history, if they are still free.
func (m *merger) keepLocalGrants(taken *ipam.Set, local, merged map[overlay.NodeID]overlay.Signed) {
	for _, node := range sortedKeys(local) {
		old, hasOld := decodeLease(local[node])
		lease, hasMerged := decodeLease(merged[node])
		if !hasOld || !hasMerged {
			continue
		}

		if free := takeFree(taken, old.Grants); len(free) > 0 {
			lease.Grants = append(lease.Grants, free...)
			merged[node] = m.signLease(lease)
		}
	}
}

// takeFree returns the parts of grants that are not in taken, and adds them to it.
func takeFree(taken *ipam.Set, grants []overlay.GrantedRange) (free []overlay.GrantedRange) {
	for _, g := range grants {
		for _, r := range taken.Lowest(rangeOf(g), math.MaxUint64) {
			free = append(free, overlay.GrantedRange{First: r.First, Last: r.Last, Index: g.Index})
		}
	}
	for _, g := range free {
		taken.Add(rangeOf(g))
	}
	return free
}
