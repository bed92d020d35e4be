package state

import (
	"crypto/ed25519"
	"maps"
	"math"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// others are the addresses of a network that no lease may have.
func (l *learning) others(n snapshotNetwork) *ipam.Set {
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

// without is a lease without what is taken, and takes the rest.
func (l *learning) without(taken *ipam.Set, of lease, n overlay.Network) overlay.Signed {
	left := untaken(taken, of.Grants)
	if slices.Equal(left, of.Grants) {
		return of.signed
	}
	l.loseAddresses(n, of.Node)
	of.Grants = left
	return l.sign(of)
}

func (l *learning) loseAddresses(n overlay.Network, node overlay.NodeID) {
	l.lose("addresses of node %s in network %s: others have them, too; restart its workloads there",
		l.Nodes[node].Name, n.Name)
}

// sign is a lease with other grants.
func (l *learning) sign(of lease) overlay.Signed {
	of.Index = l.Applied
	s, err := overlay.Sign(overlay.DomainLease, ed25519.NewKeyFromSeed(l.Signing[0]), of.Lease)
	if err != nil { // more runs than a statement has room for
		return of.signed
	}
	return s
}

// keep adds to a network's leases what they had here, and nobody has now.
func (l *learning) keep(taken *ipam.Set, had, leases map[overlay.NodeID]overlay.Signed) {
	for _, node := range slices.Sorted(maps.Keys(had)) {
		var old overlay.Lease
		of := lease{signed: leases[node]}
		if had[node].Decode(overlay.DomainLease, &old) != nil ||
			of.signed.Decode(overlay.DomainLease, &of.Lease) != nil {
			continue
		}
		if left := untaken(taken, old.Grants); len(left) > 0 {
			of.Grants = append(of.Grants, left...)
			leases[node] = l.sign(of)
		}
	}
}

// untaken are the parts of grants that are free, and takes them.
func untaken(taken *ipam.Set, grants []overlay.GrantedRange) (left []overlay.GrantedRange) {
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

// free is what still rests when other addresses are taken.
func free(taken *ipam.Set, resting []rest) (left []rest) {
	for _, r := range resting {
		for _, part := range taken.Lowest(r.run(), math.MaxUint64) {
			left = append(left, rest{part.First, part.Last, r.Until})
		}
	}
	return left
}

// remain makes a cluster of one manager: those that did not answer are out, since nobody else can
// keep them from leading a cluster of their own.
func (l *learning) remain(t *tables, a Alone) error {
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
