package localnet

import (
	"context"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// Control implements agent.Control. It handles node-local networks itself and forwards other
// requests to the cluster.
type Control struct {
	*Networks
	Cluster agent.Control // nil if the node is not in a cluster
}

var _ agent.Control = Control{}

// inCluster reports whether requests for the network must be forwarded to the cluster.
func (c Control) inCluster(ref string) bool { return c.Cluster != nil && !c.Has(ref) }

// Grant leases addrs and want more addresses of each family. If want is 0, it chooses a default
// number.
func (c Control) Grant(
	ctx context.Context, ref string, want int, addrs []netip.Addr, mac overlay.MAC,
) (agent.NetworkLeases, error) {
	if c.inCluster(ref) {
		return c.Cluster.Grant(ctx, ref, want, addrs, mac)
	}
	if o, ok := c.pluginIPAMNetwork(ref); ok {
		return c.grantFromPlugin(o, want, addrs, mac)
	}
	return c.grow(ref, func(o Network) ([]ipam.Range, error) {
		return pick(o, uint64(want), addrs)
	})
}

// AwaitNetwork waits for the cluster state. It returns immediately for a node-local network.
func (c Control) AwaitNetwork(ctx context.Context, id overlay.NetworkID) {
	if c.inCluster(string(id)) {
		c.Cluster.AwaitNetwork(ctx, id)
	}
}

// Refill leases spare addresses.
func (c Control) Refill(ctx context.Context, id overlay.NetworkID) (agent.NetworkLeases, error) {
	if c.inCluster(string(id)) {
		return c.Cluster.Refill(ctx, id)
	}
	return c.grow(string(id), func(o Network) ([]ipam.Range, error) { return pick(o, 0, nil) })
}

// Enter leases no addresses in a node-local network, where the node is always a participant.
func (c Control) Enter(ctx context.Context, id overlay.NetworkID) (agent.NetworkLeases, error) {
	if c.inCluster(string(id)) {
		return c.Cluster.Enter(ctx, id)
	}
	return c.grow(string(id), func(Network) ([]ipam.Range, error) { return nil, nil })
}

// Release removes addresses from the lease.
func (c Control) Release(ctx context.Context, s overlay.Signed) (agent.NetworkLeases, error) {
	var r overlay.Release
	if err := s.Decode(overlay.DomainRelease, &r); err != nil {
		return agent.NetworkLeases{}, err
	}
	if c.inCluster(string(r.Network)) {
		return c.Cluster.Release(ctx, s)
	}
	if o, ok := c.pluginIPAMNetwork(string(r.Network)); ok {
		return c.releaseToPlugin(o, r.Grants)
	}
	return c.drop(string(r.Network), r.Grants)
}

// drop removes ranges from a network's grants.
func (n *Networks) drop(ref string, ranges []overlay.GrantedRange) (agent.NetworkLeases, error) {
	return n.change(ref, func(o *Network) (bool, error) {
		remaining, removed := overlay.Split(o.Grants, ranges)
		o.Grants = remaining
		return len(removed) > 0, nil
	})
}

// grow adds the ranges that pick returns to a network's grants.
func (n *Networks) grow(
	ref string, pick func(Network) ([]ipam.Range, error),
) (agent.NetworkLeases, error) {
	return n.change(ref, func(o *Network) (bool, error) {
		ranges, err := pick(*o)
		for _, r := range ranges {
			o.Grants = append(slices.Clip(o.Grants),
				overlay.GrantedRange{First: r.First, Last: r.Last, Index: n.state.Revision + 1})
		}
		return len(ranges) > 0, err
	})
}

// change modifies a network's grants and returns the resulting leases.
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
		err = n.commit(next)
	}
	o := n.state.Networks[i]
	return agent.NetworkLeases{
		Network: o.Network, Leases: n.clusterState.Leases[o.ID], Revision: n.state.Revision,
	}, err
}

// pick chooses new addresses to grant: addrs, plus want of each family. If want is 0, it adds a
// default number, unless addrs is set and the network already has grants. An exhausted family is an
// error unless addrs has an address in it.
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
	requestedFamily := [2]bool{}
	for _, a := range addrs {
		s, in := o.SubnetOf(a)
		switch {
		case !in:
			return nil, overlay.Errorf(overlay.Invalid,
				"%s is not in a subnet of network %s; list the subnets with `heddle network inspect %s`",
				a, o.Name, o.Name)
		case ipam.Reserved(s).Has(a):
			return nil, overlay.Errorf(overlay.Invalid,
				"address %s is reserved in network %s as the gateway, an auxiliary address or the subnet's own address; choose another",
				a, o.Name)
		}
		requestedFamily[family(a)] = true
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
		ranges := ipam.Pick(subnets, used, n)
		if len(ranges) == 0 && !requestedFamily[f] {
			return nil, overlay.Errorf(overlay.Exhausted,
				"subnet %s of network %s has no free address; detach workloads, or add a subnet with `heddle network update %s --subnet CIDR`",
				subnets[0].Prefix, o.Name, o.Name)
		}
		out = append(out, ranges...)
	}
	return out, nil
}
