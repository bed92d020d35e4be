package state

import (
	"crypto/ed25519"
	"maps"
	"math"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// unleasable returns the addresses of a network that no lease may contain.
func (m *merger) unleasable(n snapshotNetwork) *ipam.Set {
	taken := &ipam.Set{}
	for _, s := range n.Network.Subnets {
		for _, r := range ipam.Reserved(s).Ranges() {
			taken.Add(r)
		}
	}
	for _, s := range m.Services {
		if s.Network == n.Network.ID {
			for _, a := range s.VIPs {
				taken.Add(ipam.Range{First: a, Last: a})
			}
		}
	}
	for _, grants := range n.Fenced {
		for _, g := range grants {
			taken.Add(ipam.Range{First: g.First, Last: g.Last})
		}
	}
	return taken
}

// trimLease removes the taken addresses from a lease and adds the remaining ones to taken.
func (m *merger) trimLease(taken *ipam.Set, l lease, n overlay.Network) overlay.Signed {
	left := takeFree(taken, l.Grants)
	if slices.Equal(left, l.Grants) {
		return l.signed
	}
	m.noteLostAddresses(n, l.Node)
	l.Grants = left
	return m.sign(l)
}

func (m *merger) noteLostAddresses(n overlay.Network, node overlay.NodeID) {
	m.noteLost("addresses of node %s in network %s: they are also assigned elsewhere; restart its workloads in that network",
		m.Nodes[node].Name, n.Name)
}

// sign re-signs a lease whose grants have changed.
func (m *merger) sign(l lease) overlay.Signed {
	l.Index = m.Applied
	s, err := overlay.Sign(overlay.DomainLease, ed25519.NewKeyFromSeed(m.Signing[0]), l.Lease)
	if err != nil { // too many ranges for one signed statement
		return l.signed
	}
	return s
}

// keepLocalGrants gives each node back the addresses that it had in this manager's history, if they
// are still free.
func (m *merger) keepLocalGrants(taken *ipam.Set, had, leases map[overlay.NodeID]overlay.Signed) {
	for _, node := range slices.Sorted(maps.Keys(had)) {
		var old overlay.Lease
		l := lease{signed: leases[node]}
		if had[node].Decode(overlay.DomainLease, &old) != nil ||
			l.signed.Decode(overlay.DomainLease, &l.Lease) != nil {
			continue
		}
		if left := takeFree(taken, old.Grants); len(left) > 0 {
			l.Grants = append(l.Grants, left...)
			leases[node] = m.sign(l)
		}
	}
}

// takeFree returns the parts of grants that are not in taken, and adds them to it.
func takeFree(taken *ipam.Set, grants []overlay.GrantedRange) (left []overlay.GrantedRange) {
	for _, g := range grants {
		for _, r := range taken.Lowest(ipam.Range{First: g.First, Last: g.Last}, math.MaxUint64) {
			left = append(left, overlay.GrantedRange{First: r.First, Last: r.Last, Index: g.Index})
		}
	}
	for _, g := range left {
		taken.Add(ipam.Range{First: g.First, Last: g.Last})
	}
	return left
}

// trimCooldown returns the parts of the cooling ranges that are not in taken.
func trimCooldown(taken *ipam.Set, cooling []cooldown) (left []cooldown) {
	for _, r := range cooling {
		for _, part := range taken.Lowest(r.run(), math.MaxUint64) {
			left = append(left, cooldown{part.First, part.Last, r.Until})
		}
	}
	return left
}

// makeSoleManager leaves this node as the only manager. Reachable managers are demoted. Unreachable
// ones are removed, because nothing else could stop them from leading a cluster of their own.
func (m *merger) makeSoleManager(t *tables, a RecoveryInput) error {
	if slices.Contains(m.removed, a.Self) || t.nodes.m[a.Self].ID == "" {
		return overlay.Errorf(overlay.Denied,
			"this node was removed from the cluster; recover another manager, then run `heddle leave --force` here, and join again")
	}
	do := func(c Command) error {
		_, err := c.apply(t, m.Applied)
		return err
	}
	if err := do(SetRole{Node: a.Self, Role: overlay.Manager}); err != nil {
		return err
	}
	for _, n := range sortedValues(t.nodes.share()) {
		_, reachable := a.Held[n.ID]
		var err error
		switch {
		case n.ID == a.Self:
		case slices.Contains(m.removed, n.ID):
			err = do(RemoveNode{Node: n.ID, Force: true, Now: a.Now})
		case n.Role == overlay.Manager && reachable:
			m.Demoted = append(m.Demoted, n.Name)
			err = do(SetRole{Node: n.ID, Role: overlay.Worker})
		case n.Role == overlay.Manager:
			m.Recovery.Removed = append(m.Recovery.Removed, n.Name)
			err = do(RemoveNode{Node: n.ID, Force: true, Now: a.Now})
		case !reachable:
			m.Silent = append(m.Silent, n.Name)
		}
		if err != nil {
			return err
		}
	}
	for _, names := range [][]string{m.Recovery.Removed, m.Demoted, m.Silent} {
		slices.Sort(names)
	}
	return nil
}
