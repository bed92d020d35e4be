package localnet

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// Update changes a network's name and labels, and adds subnets.
func (n *Networks) Update(ref string, update overlay.NetworkUpdate) (overlay.NetworkRow, error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	i, err := n.find(ref)
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := n.checkUpdate(ref, i, update); err != nil {
		return overlay.NetworkRow{}, err
	}

	err = n.applyUpdate(i, update)
	return n.row(n.state.Networks[i]), err
}

// checkUpdate returns an error if an update of the network at index i conflicts with other networks, its
// IPAM plugin or its endpoints. The caller must hold mu.
func (n *Networks) checkUpdate(ref string, i int, update overlay.NetworkUpdate) error {
	hasName := func(other Network) bool { return other.Name == update.Name }
	if other := slices.IndexFunc(n.state.Networks, hasName); other >= 0 && other != i {
		return overlay.Errorf(overlay.Exists,
			"cannot rename network %s: network %q already exists; choose another name",
			ref, update.Name)
	}

	network := n.state.Networks[i]
	if network.HasRemoteIPAM() && len(update.Subnets) > 0 {
		return overlay.Errorf(overlay.Unsupported,
			"cannot add subnets to network %s, which uses IPAM driver %s; create another network",
			network.Name, network.IPAM.Driver)
	}

	for _, ip := range update.Allow.Addresses {
		for _, e := range n.row(network).Endpoints {
			if e.IPv4.Addr() == ip || e.IPv6.Addr() == ip {
				return overlay.Errorf(overlay.InUse,
					"address %s in network %s is in use by %s; choose another address or detach that workload",
					ip, ref, e.Name)
			}
		}
	}
	return nil
}

// applyUpdate updates and saves the network at index i. The caller must hold mu.
func (n *Networks) applyUpdate(i int, update overlay.NetworkUpdate) (err error) {
	next := n.nextState()
	network := &next.Networks[i]
	for _, ip := range update.Allow.Addresses {
		network.Grants = withoutAddr(network.Grants, ip)
	}

	spec := network.Moved(update.Parents)
	if link := update.Parents[overlay.OtherNodes]; link != "" && link == spec.Parent() {
		update.Parents = nil // Moved has applied it
	}
	if network.NetworkSpec, err = ipam.Update(spec, update); err != nil {
		return err
	}

	if err := n.checkSharedParent(network.NetworkSpec, i); err != nil {
		return err
	}
	return n.commit(next)
}

// withoutAddr returns grants without the address ip.
func withoutAddr(grants []overlay.GrantedRange, ip netip.Addr) []overlay.GrantedRange {
	for _, grant := range grants {
		if grant.Has(ip) {
			single := overlay.GrantedRange{First: ip, Last: ip, Index: grant.Index}
			remaining, _ := overlay.Split(grants, []overlay.GrantedRange{single})
			return remaining
		}
	}
	return grants
}

// SetPolicy replaces a network's policy. nil removes it. The caller runs the policy's tests.
func (n *Networks) SetPolicy(ref string, policy *overlay.NetworkPolicy) error {
	n.mu.Lock()
	defer n.mu.Unlock()

	i, err := n.find(ref)
	if err != nil {
		return err
	}
	if err := n.state.Networks[i].CheckPolicy(policy); err != nil {
		return err
	}

	next := n.nextState()
	next.Networks[i].Network = next.Networks[i].WithPolicy(policy, next.Revision)
	return n.commit(next)
}
