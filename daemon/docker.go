//go:build linux

package daemon

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// dockerNode adapts the daemon to engines.Node. This file has the part about networks.
type dockerNode struct{ d *Daemon }

// state returns the cluster state, if any, merged with the node-local networks.
func (n dockerNode) state() (*overlay.ClusterState, error) {
	if n.d.membership.currentStandalone() != nil {
		return localnet.StateSource{Networks: n.d.core.localNets}.State(), nil
	}

	m, err := n.d.membership.joined()
	if err != nil {
		return nil, err
	}
	return localnet.StateSource{Networks: n.d.core.localNets, Cluster: m.state}.State(), nil
}

// Network returns a network that this node knows. It also checks the agent's grants, which may be
// newer than the cluster state.
func (n dockerNode) Network(id overlay.NetworkID) (overlay.Network, bool) {
	state, err := n.state()
	if err != nil {
		return overlay.Network{}, false
	}
	if def, ok := state.Network(id); ok {
		return def, true
	}

	a, err := n.d.membership.agent()
	if err != nil {
		return overlay.Network{}, false
	}
	for _, granted := range a.Leases() {
		if granted.Network.ID == id {
			return granted.Network, true
		}
	}
	return overlay.Network{}, false
}

// Networks returns the networks that this node knows. Outside a cluster, these are its node-local
// networks.
func (n dockerNode) Networks() iter.Seq2[overlay.NetworkID, overlay.Network] {
	state, err := n.state()
	if err != nil {
		state = &overlay.ClusterState{}
	}
	return state.All()
}

// CheckReady returns an Unavailable error if the node may lack its networks only for now. One that has
// left its cluster, or was removed, gets nil.
func (n dockerNode) CheckReady() error {
	ms := n.d.membership
	if exclusion := n.d.exclusion(); exclusion == errLocked {
		return overlay.Errorf(overlay.Unavailable, "%w", exclusion)
	} else if exclusion != nil {
		return nil
	}

	if !ms.changeMu.TryLock() {
		return errStarting
	}
	defer ms.changeMu.Unlock()
	if m := ms.current(); m != nil && !m.watcher.Load().HasLeader() {
		return overlay.Errorf(overlay.Unavailable, "this node does not know the network, and has no manager to ask; check `heddle status`")
	}
	return nil
}

// HostLinks returns the addresses of the host's interfaces.
func (n dockerNode) HostLinks() (overlay.HostLinks, error) { return n.d.core.kernel.Links() }

// FetchNetworks returns the current list of networks from the managers. Outside a cluster, it first
// waits for any membership change in progress.
func (n dockerNode) FetchNetworks(ctx context.Context) (map[overlay.NetworkID]overlay.Network, error) {
	if n.d.membership.current() == nil {
		n.d.membership.changeMu.Lock()
		defer n.d.membership.changeMu.Unlock()
	}
	if _, reason := n.d.membership.exclusion(); reason == errLocked || reason == errNoState {
		return nil, reason // the networks are unknown, not removed
	}
	if n.d.membership.current() == nil {
		return maps.Collect(n.Networks()), nil
	}

	rows, err := n.d.router().networks(ctx)
	all := map[overlay.NetworkID]overlay.Network{}
	for _, r := range rows {
		spec := overlay.NetworkSpec{Name: r.Name, Labels: r.Labels}
		all[r.ID] = overlay.Network{ID: r.ID, NetworkSpec: spec}
	}
	return all, err
}

// CreateNetwork creates a cluster or node-local network.
func (n dockerNode) CreateNetwork(ctx context.Context, spec overlay.NetworkSpec) (overlay.NetworkID, error) {
	if spec.Driver == overlay.DriverOverlay && n.d.inNoCluster() {
		return "", overlay.Errorf(overlay.NotMember,
			"this host is not in a cluster; create one with `heddle init`, join one with `heddle join HOST --token T`, or add -o driver=bridge for a node-local network")
	}
	row, err := n.d.router().CreateNetwork(ctx, spec)
	return row.ID, err
}

// RemoveNetwork removes a network.
func (n dockerNode) RemoveNetwork(ctx context.Context, id overlay.NetworkID) error {
	return n.d.router().RemoveNetwork(ctx, string(id))
}

// UpdateNetwork changes a network and returns its labels.
func (n dockerNode) UpdateNetwork(
	ctx context.Context, id overlay.NetworkID, u overlay.NetworkUpdate,
) (map[string]string, error) {
	row, err := n.d.router().updateNetwork(ctx, string(id), u)
	return row.Labels, err
}

// FetchNetwork returns the current state of a network from the managers.
func (n dockerNode) FetchNetwork(ctx context.Context, id overlay.NetworkID) (overlay.NetworkRow, error) {
	return n.d.router().backendFor(string(id)).Network(ctx, string(id))
}

// CopyPolicy applies the policy of one network to another, and waits until this node has it.
func (n dockerNode) CopyPolicy(ctx context.Context, from, to overlay.NetworkID) error {
	row, err := n.d.router().Policy(ctx, string(from))
	if err != nil || row.Policy == nil {
		return err
	}
	request := overlay.PolicyRequest{Policy: row.Policy}
	if _, err := n.d.router().ApplyPolicy(ctx, string(to), request); err != nil {
		return fmt.Errorf("failed to give its policy to the new network: %w", err)
	}

	for {
		if def, _ := n.Network(to); def.Policy != nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return overlay.Errorf(overlay.Unavailable, "the new network's policy has not reached this node; try again")
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// Self returns this node's ID and name, which are empty outside a cluster.
func (n dockerNode) Self() (overlay.NodeID, string) {
	m := n.d.membership.current()
	if m == nil {
		return "", ""
	}
	id := m.nodeID()
	return id, m.state().NodeName(id)
}

// Removed reports whether a node has been removed from the cluster.
func (n dockerNode) Removed(id overlay.NodeID) bool {
	m := n.d.membership.current()
	return m != nil && m.state().Removed(id)
}

// Subnet picks a free subnet from the cluster's address pools, or from the node-local pools outside
// a cluster. It avoids host routes, networks, and the subnets that other hosts have just picked.
func (n dockerNode) Subnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error) {
	m := n.d.membership.current()
	if m == nil {
		return n.d.localSubnet(v4, bits, avoid)
	}

	// A node-local network must not depend on the managers.
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	subnet, err := n.clusterSubnet(v4, bits, avoid)
	for err == nil && m.watcher.Load().HasLeader() {
		taken, _ := m.client.ClaimSubnet(ctx, subnet)
		if len(taken) == 0 {
			break
		}

		avoid = slices.Concat(avoid, taken)
		next, err := n.clusterSubnet(v4, bits, avoid)
		if err != nil { // the last subnet may be claimed for the same network
			break
		}
		subnet = next
	}
	return subnet, err
}

// clusterSubnet returns the first subnet of the cluster's pools that is free as far as this node knows.
func (n dockerNode) clusterSubnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error) {
	state, err := n.state()
	if err != nil {
		return netip.Prefix{}, err
	}
	routes, err := n.d.core.kernel.Routes()
	if err != nil {
		return netip.Prefix{}, host.WithKind(err)
	}

	var used ipam.Set
	for _, def := range state.All() {
		for _, s := range def.Subnets {
			used.Add(ipam.PrefixRange(s.Prefix))
		}
	}

	if v4 {
		bits = cmp.Or(bits, state.Params.PoolBits4)
	} else {
		bits = cmp.Or(bits, state.Params.PoolBits6)
	}
	subnet, ok := ipam.NextSubnet(state.Params.Pools, v4, bits, &used, slices.Concat(avoid, routes))
	if !ok {
		return subnet, overlay.Errorf(overlay.Exhausted,
			"no free subnet in the address pools that does not overlap a host route; specify one, for example --subnet 10.20.0.0/16")
	}
	return subnet, nil
}
