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
func (l *merger) unleasable(n snapshotNetwork) *ipam.Set {
	taken := &ipam.Set{}
	for _, s := range n.Network.Subnets {
		for _, r := range ipam.Reserved(s).Ranges() {
			taken.Add(r)
		}
	}
	for _, s := range l.Services {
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
func (l *merger) trimLease(taken *ipam.Set, of lease, n overlay.Network) overlay.Signed {
	left := takeFree(taken, of.Grants)
	if slices.Equal(left, of.Grants) {
		return of.signed
	}
	l.loseAddresses(n, of.Node)
	of.Grants = left
	return l.sign(of)
}

func (l *merger) loseAddresses(n overlay.Network, node overlay.NodeID) {
	l.lose("addresses of node %s in network %s: they are also assigned elsewhere; restart its workloads in that network",
		l.Nodes[node].Name, n.Name)
}

// sign re-signs a lease whose grants have changed.
func (l *merger) sign(of lease) overlay.Signed {
	of.Index = l.Applied
	s, err := overlay.Sign(overlay.DomainLease, ed25519.NewKeyFromSeed(l.Signing[0]), of.Lease)
	if err != nil { // too many ranges for one signed statement
		return of.signed
	}
	return s
}

// keepLocalGrants gives each node back the addresses that it had in this manager's history, if they
// are still free.
func (l *merger) keepLocalGrants(taken *ipam.Set, had, leases map[overlay.NodeID]overlay.Signed) {
	for _, node := range slices.Sorted(maps.Keys(had)) {
		var old overlay.Lease
		of := lease{signed: leases[node]}
		if had[node].Decode(overlay.DomainLease, &old) != nil ||
			of.signed.Decode(overlay.DomainLease, &of.Lease) != nil {
			continue
		}
		if left := takeFree(taken, old.Grants); len(left) > 0 {
			of.Grants = append(of.Grants, left...)
			leases[node] = l.sign(of)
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
func (l *merger) makeSoleManager(t *tables, a RecoveryInput) error {
	if slices.Contains(l.removed, a.Self) || t.nodes.m[a.Self].ID == "" {
		return overlay.Errorf(overlay.Denied,
			"this node was removed from the cluster; recover another manager, then run `heddle leave --force` here, and join again")
	}
	do := func(c Command) error {
		_, err := c.apply(t, l.Applied)
		return err
	}
	if err := do(SetRole{Node: a.Self, Role: overlay.Manager}); err != nil {
		return err
	}
	for _, n := range sorted(t.nodes.share()) {
		_, answers := a.Held[n.ID]
		var err error
		switch {
		case n.ID == a.Self:
		case slices.Contains(l.removed, n.ID):
			err = do(RemoveNode{Node: n.ID, Force: true, Now: a.Now})
		case n.Role == overlay.Manager && answers:
			l.Demoted = append(l.Demoted, n.Name)
			err = do(SetRole{Node: n.ID, Role: overlay.Worker})
		case n.Role == overlay.Manager:
			l.Recovery.Removed = append(l.Recovery.Removed, n.Name)
			err = do(RemoveNode{Node: n.ID, Force: true, Now: a.Now})
		case !answers:
			l.Silent = append(l.Silent, n.Name)
		}
		if err != nil {
			return err
		}
	}
	for _, names := range [][]string{l.Recovery.Removed, l.Demoted, l.Silent} {
		slices.Sort(names)
	}
	return nil
}
