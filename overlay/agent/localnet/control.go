package localnet

import (
	"context"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// Control is how an agent asks for addresses: of the node's own networks here, of
// others the cluster.
type Control struct {
	*Networks
	Cluster agent.Control // nil in no cluster
}

var _ agent.Control = Control{}

// elsewhere says whether the cluster is to be asked about a network.
func (c Control) elsewhere(ref string) bool { return c.Cluster != nil && !c.Has(ref) }

// Grant gives the agent addresses: want more of each family, a handful where that is 0, and those
// named.
func (c Control) Grant(
	ctx context.Context, ref string, want int, addrs []netip.Addr, mac overlay.MAC,
) (agent.NetworkLeases, error) {
	if c.elsewhere(ref) {
		return c.Cluster.Grant(ctx, ref, want, addrs, mac)
	}
	if o, ok := c.lent(ref); ok {
		return c.lend(o, want, addrs, mac)
	}
	return c.grow(ref, func(o Network) ([]ipam.Range, error) {
		return pick(o, uint64(want), addrs)
	})
}

// Hear waits for a cluster's facts. Those of the node's own networks are here.
func (c Control) Hear(ctx context.Context, id overlay.NetworkID) {
	if c.elsewhere(string(id)) {
		c.Cluster.Hear(ctx, id)
	}
}

// Refill is a Grant for the reserve.
func (c Control) Refill(ctx context.Context, id overlay.NetworkID) (agent.NetworkLeases, error) {
	if c.elsewhere(string(id)) {
		return c.Cluster.Refill(ctx, id)
	}
	return c.grow(string(id), func(o Network) ([]ipam.Range, error) { return pick(o, 0, nil) })
}

// Enter gives nothing in the node's own networks: it is in each of them.
func (c Control) Enter(ctx context.Context, id overlay.NetworkID) (agent.NetworkLeases, error) {
	if c.elsewhere(string(id)) {
		return c.Cluster.Enter(ctx, id)
	}
	return c.grow(string(id), func(Network) ([]ipam.Range, error) { return nil, nil })
}

// Release takes addresses back.
func (c Control) Release(ctx context.Context, s overlay.Signed) (agent.NetworkLeases, error) {
	var r overlay.Release
	if err := s.Decode(overlay.DomainRelease, &r); err != nil {
		return agent.NetworkLeases{}, err
	}
	if c.elsewhere(string(r.Network)) {
		return c.Cluster.Release(ctx, s)
	}
	if o, ok := c.lent(string(r.Network)); ok {
		return c.takeBack(o, r.Grants)
	}
	return c.drop(string(r.Network), r.Grants)
}

// drop takes runs out of a network's grants.
func (n *Networks) drop(ref string, runs []overlay.GrantedRange) (agent.NetworkLeases, error) {
	return n.change(ref, func(o *Network) (bool, error) {
		left, taken := overlay.Split(o.Grants, runs)
		o.Grants = left
		return len(taken) > 0, nil
	})
}

// grow adds what is picked to a network's grants.
func (n *Networks) grow(
	ref string, pick func(Network) ([]ipam.Range, error),
) (agent.NetworkLeases, error) {
	return n.change(ref, func(o *Network) (bool, error) {
		runs, err := pick(*o)
		for _, r := range runs {
			o.Grants = append(slices.Clip(o.Grants),
				overlay.GrantedRange{First: r.First, Last: r.Last, Index: n.state.Revision + 1})
		}
		return len(runs) > 0, err
	})
}

// change changes a network's grants, and answers with what stands then.
func (n *Networks) change(
	ref string, change func(*Network) (bool, error),
) (agent.NetworkLeases, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(ref)
	if err != nil {
		return agent.NetworkLeases{}, err
	}
	next := n.next()
	changed, err := change(&next.Networks[i])
	if err == nil && changed {
		err = n.become(next)
	}
	o := n.state.Networks[i]
	return agent.NetworkLeases{
		Network: o.Network, Leases: n.facts.Leases[o.ID], Revision: n.state.Revision,
	}, err
}

// pick chooses addresses that are not granted: those named, and of each family want, or without
// want a handful, unless some are named and others are held. Of a family none of which is left it
// gives an error, but for one that is named.
func pick(o Network, want uint64, addrs []netip.Addr) ([]ipam.Range, error) {
	used, held := &ipam.Set{}, [2]uint64{}
	for _, s := range o.Subnets {
		for _, r := range ipam.Reserved(s).Ranges() {
			used.Add(r)
		}
	}
	for _, g := range o.Grants {
		r := ipam.Range{First: g.First, Last: g.Last}
		used.Add(r)
		held[family(g.First)] += r.Len()
	}
	var out []ipam.Range
	named := [2]bool{}
	for _, a := range addrs {
		s, in := o.SubnetOf(a)
		switch {
		case !in:
			return nil, overlay.Errorf(overlay.Invalid,
				"%s is in no subnet of network %s; `heddle network inspect %s` lists them", a,
				o.Name, o.Name)
		case ipam.Reserved(s).Has(a):
			return nil, overlay.Errorf(overlay.Invalid,
				"%s is no address for a workload in network %s: it is its gateway, an aux address, or the subnet's own; take another", a, o.Name)
		}
		named[family(a)] = true
		if !used.Has(a) {
			used.Add(ipam.Range{First: a, Last: a})
			out = append(out, ipam.Range{First: a, Last: a})
		}
	}
	if want == 0 && len(addrs) > 0 && len(o.Grants) > 0 {
		return out, nil
	}
	for f := range 2 {
		subnets := slices.DeleteFunc(slices.Clone(o.Subnets),
			func(s overlay.Subnet) bool { return family(s.Prefix.Addr()) != f })
		if len(subnets) == 0 {
			continue
		}
		n := want
		if n == 0 {
			n = ipam.GrantSize(ipam.Free(subnets, used), held[f])
		}
		runs := ipam.Pick(subnets, used, n)
		if len(runs) == 0 && !named[f] {
			return nil, overlay.Errorf(overlay.Exhausted,
				"no address of %s is left in network %s; detach workloads, or add a subnet with `heddle network update %s --subnet CIDR`",
				subnets[0].Prefix, o.Name, o.Name)
		}
		out = append(out, runs...)
	}
	return out, nil
}
