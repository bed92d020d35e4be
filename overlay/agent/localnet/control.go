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
	if network, ok := c.pluginIPAMNetwork(ref); ok {
		return c.grantFromPlugin(network, want, addrs, mac)
	}
	return c.addGrants(ref, func(network Network) ([]ipam.Range, error) {
		return pickRanges(network, uint64(want), addrs)
	})
}

// Move forwards the request to the cluster. In a node-local network it is the same as Grant,
// because no other node can have the VM.
func (c Control) Move(
	ctx context.Context, id overlay.NetworkID, vm string, addrs []netip.Addr,
) (agent.NetworkLeases, error) {
	if c.inCluster(string(id)) {
		return c.Cluster.Move(ctx, id, vm, addrs)
	}
	return c.Grant(ctx, string(id), 0, addrs, overlay.MAC{})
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
	return c.addGrants(string(id), func(network Network) ([]ipam.Range, error) {
		return pickRanges(network, 0, nil)
	})
}

// Enter leases no addresses in a node-local network, where the node is always a participant.
func (c Control) Enter(ctx context.Context, id overlay.NetworkID) (agent.NetworkLeases, error) {
	if c.inCluster(string(id)) {
		return c.Cluster.Enter(ctx, id)
	}
	return c.addGrants(string(id), func(Network) ([]ipam.Range, error) { return nil, nil })
}

// Release removes addresses from the lease.
func (c Control) Release(ctx context.Context, signed overlay.Signed) (agent.NetworkLeases, error) {
	var release overlay.Release
	if err := signed.Decode(overlay.DomainRelease, &release); err != nil {
		return agent.NetworkLeases{}, err
	}

	if c.inCluster(string(release.Network)) {
		return c.Cluster.Release(ctx, signed)
	}
	if network, ok := c.pluginIPAMNetwork(string(release.Network)); ok {
		return c.releaseToPlugin(network, release.Grants)
	}
	return c.dropGrants(string(release.Network), release.Grants)
}

// dropGrants removes ranges from a network's grants.
func (n *Networks) dropGrants(ref string, ranges []overlay.GrantedRange) (agent.NetworkLeases, error) {
	return n.changeGrants(ref, func(network *Network) (bool, error) {
		remaining, removed := overlay.Split(network.Grants, ranges)
		network.Grants = remaining
		return len(removed) > 0, nil
	})
}

// addGrants adds the ranges that pick returns to a network's grants.
func (n *Networks) addGrants(
	ref string, pick func(Network) ([]ipam.Range, error),
) (agent.NetworkLeases, error) {
	return n.changeGrants(ref, func(network *Network) (bool, error) {
		ranges, err := pick(*network)
		for _, r := range ranges {
			grant := overlay.GrantedRange{First: r.First, Last: r.Last, Index: n.state.Revision + 1}
			network.Grants = append(slices.Clip(network.Grants), grant)
		}
		return len(ranges) > 0, err
	})
}

// changeGrants lets modify change a network's grants, and returns the resulting leases. modify reports
// whether it changed anything.
func (n *Networks) changeGrants(
	ref string, modify func(*Network) (bool, error),
) (agent.NetworkLeases, error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	i, err := n.find(ref)
	if err != nil {
		return agent.NetworkLeases{}, err
	}

	next := n.nextState()
	changed, err := modify(&next.Networks[i])
	if err == nil && changed {
		err = n.commit(next)
	}

	current := n.state.Networks[i]
	return agent.NetworkLeases{
		Network:  current.Network,
		Leases:   n.clusterState.Leases[current.ID],
		Revision: n.state.Revision,
	}, err
}

// pickRanges chooses new addresses to grant: addrs, plus want of each family. If want is 0, it adds a
// default number, unless addrs is set and the network already has grants. An exhausted family is an
// error unless addrs has an address in it.
func pickRanges(network Network, want uint64, addrs []netip.Addr) ([]ipam.Range, error) {
	used, granted := network.usage()

	var picked []ipam.Range
	var requestedFamily [numFamilies]bool
	for _, ip := range addrs {
		if err := network.checkGrantable(ip); err != nil {
			return nil, err
		}
		requestedFamily[family(ip)] = true
		if !used.Has(ip) {
			single := ipam.Range{First: ip, Last: ip}
			used.Add(single)
			picked = append(picked, single)
		}
	}
	if want == 0 && len(addrs) > 0 && len(network.Grants) > 0 {
		return picked, nil
	}

	for f := range numFamilies {
		subnets := subnetsOfFamily(network.Subnets, f)
		if len(subnets) == 0 {
			continue
		}

		count := want
		if count == 0 {
			count = ipam.GrantSize(ipam.Free(subnets, used), granted[f])
		}
		ranges := ipam.Pick(subnets, used, count)
		if len(ranges) == 0 && !requestedFamily[f] {
			return nil, overlay.Errorf(overlay.Exhausted,
				"subnet %s of network %s has no free address; detach workloads, or add a subnet with `heddle network update %s --subnet CIDR`",
				subnets[0].Prefix, network.Name, network.Name)
		}
		picked = append(picked, ranges...)
	}
	return picked, nil
}

// usage returns the addresses that are reserved or granted, and the number granted in each family.
func (n Network) usage() (used *ipam.Set, granted [numFamilies]uint64) {
	used = &ipam.Set{}
	for _, subnet := range n.Subnets {
		for _, r := range ipam.Reserved(subnet).Ranges() {
			used.Add(r)
		}
	}

	for _, grant := range n.Grants {
		r := ipam.Range{First: grant.First, Last: grant.Last}
		used.Add(r)
		granted[family(grant.First)] += r.Len()
	}
	return used, granted
}

// checkGrantable returns an error if ip is outside the network's subnets or reserved.
func (n Network) checkGrantable(ip netip.Addr) error {
	subnet, ok := n.SubnetOf(ip)
	if !ok {
		return overlay.Errorf(overlay.Invalid,
			"%s is not in a subnet of network %s; list the subnets with `heddle network inspect %s`",
			ip, n.Name, n.Name)
	}
	if ipam.Reserved(subnet).Has(ip) {
		return overlay.Errorf(overlay.Invalid,
			"address %s is reserved in network %s as the gateway, an auxiliary address or the subnet's own address; choose another",
			ip, n.Name)
	}
	return nil
}
