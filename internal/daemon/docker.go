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

	"github.com/heddle-net/heddle/internal/unixhttp"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/ipam"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// dockerNode adapts the daemon to the interfaces of the Docker plugin and the container engine
// followers.
type dockerNode struct{ d *Daemon }

// Attach attaches a container whose network namespace the engine is about to create.
func (n dockerNode) Attach(
	ctx context.Context, r overlay.AttachRequest,
) (overlay.AttachReply, error) {
	if !docker.IsSwarmRequest(ctx) {
		r.Sandbox = unixhttp.SeenByCaller(ctx, r.Sandbox)
	}
	return n.d.Attach(ctx, r)
}

// Admit returns an error if containers must not start on a network.
func (n dockerNode) Admit(ctx context.Context, id overlay.NetworkID) error {
	for _, f := range n.d.engines {
		if err := f.Admit(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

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
	f, err := n.state()
	if err != nil {
		return overlay.Network{}, false
	}
	if def, known := f.Network(id); known {
		return def, true
	}
	a, err := n.d.membership.agent()
	if err != nil {
		return overlay.Network{}, false
	}
	for _, g := range a.Leases() {
		if g.Network.ID == id {
			return g.Network, true
		}
	}
	return overlay.Network{}, false
}

// Networks returns the networks that this node knows. Outside a cluster, these are its node-local
// networks.
func (n dockerNode) Networks() iter.Seq2[overlay.NetworkID, overlay.Network] {
	f, err := n.state()
	if err != nil {
		f = &overlay.ClusterState{}
	}
	return f.All()
}

// FetchNetworks returns the current list of networks from the managers. Outside a cluster, it first
// waits for any membership change in progress.
func (n dockerNode) FetchNetworks(
	ctx context.Context,
) (map[overlay.NetworkID]overlay.Network, error) {
	if n.d.membership.current() == nil {
		n.d.membership.change.Lock()
		defer n.d.membership.change.Unlock()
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
func (n dockerNode) CreateNetwork(
	ctx context.Context, s overlay.NetworkSpec,
) (overlay.NetworkID, error) {
	if s.Driver == overlay.DriverOverlay && n.d.inNoCluster() {
		return "", overlay.Errorf(overlay.NotMember, "this host is not in a cluster; create one with `heddle init`, join one with `heddle join HOST --token T`, or add -o driver=bridge for a node-local network")
	}
	row, err := n.d.router().CreateNetwork(ctx, s)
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
	if _, err := n.d.router().ApplyPolicy(ctx, string(to), overlay.PolicyRequest{Policy: row.Policy}); err != nil {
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

// NetworkOf returns the heddle network that a Docker network maps to.
func (n dockerNode) NetworkOf(dockerID string) (overlay.NetworkID, bool) {
	return n.d.docker.NetworkOf(dockerID)
}

// Adopt maps a Docker network to an existing network, and removes its duplicate.
func (n dockerNode) Adopt(ctx context.Context, dockerID string, existing overlay.NetworkID) error {
	return n.d.docker.Adopt(ctx, dockerID, existing)
}

// SupersedeNetwork removes a network that was created through Docker in favour of another.
func (n dockerNode) SupersedeNetwork(ctx context.Context, old, next overlay.NetworkID) error {
	return n.d.docker.SupersedeNetwork(ctx, old, next)
}

// Self returns this node's ID and name, which are empty outside a cluster.
func (n dockerNode) Self() (overlay.NodeID, string) {
	m := n.d.membership.current()
	if m == nil {
		return "", ""
	}
	id := m.cred.Identity().Node
	return id, m.state().NodeName(id)
}

// Removed reports whether a node has been removed from the cluster.
func (n dockerNode) Removed(id overlay.NodeID) bool {
	m := n.d.membership.current()
	return m != nil && m.state().Removed(id)
}

// Endpoints returns this node's endpoints.
func (n dockerNode) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	return n.d.endpoints(ctx)
}

// Subnet picks a free subnet from the cluster's address pools, or from the node-local pools outside
// a cluster. It avoids host routes and known networks. Another host may pick the same subnet
// concurrently, which is harmless because networks may overlap.
func (n dockerNode) Subnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error) {
	if n.d.membership.current() == nil {
		return n.d.localSubnet(v4, bits, avoid)
	}
	f, err := n.state()
	if err != nil {
		return netip.Prefix{}, err
	}
	routes, err := n.d.core.kernel.Routes()
	if err != nil {
		return netip.Prefix{}, host.WithKind(err)
	}
	var used ipam.Set
	for _, def := range f.All() {
		for _, s := range def.Subnets {
			used.Add(ipam.PrefixRange(s.Prefix))
		}
	}
	if v4 {
		bits = cmp.Or(bits, f.Params.PoolBits4)
	} else {
		bits = cmp.Or(bits, f.Params.PoolBits6)
	}
	p, ok := ipam.NextSubnet(f.Params.Pools, v4, bits, &used, slices.Concat(avoid, routes))
	if !ok {
		return p, overlay.Errorf(overlay.Exhausted, "no free subnet in the address pools that does not overlap a host route; specify one, for example --subnet 10.20.0.0/16")
	}
	return p, nil
}

// Reserve reserves an address for a container.
func (n dockerNode) Reserve(
	ctx context.Context, id overlay.NetworkID, v4 bool, requested netip.Addr,
) (netip.Addr, error) {
	a, err := n.d.membership.agent()
	if err != nil {
		return netip.Addr{}, err
	}
	return a.Reserve(ctx, id, v4, requested)
}

// Unreserve releases an address that Reserve returned.
func (n dockerNode) Unreserve(ctx context.Context, id overlay.NetworkID, ip netip.Addr) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Unreserve(ctx, id, ip)
}

// HoldPorts prevents other processes from binding the given TCP host ports, and releases all other
// held ports.
func (n dockerNode) HoldPorts(ports map[netip.AddrPort]bool) { n.d.held.set(ports) }

// awaitEngines waits until this host's container engines have been offered a new network. One that
// Docker itself is creating is not waited for.
func (d *Daemon) awaitEngines(ctx context.Context, n overlay.NetworkRow) {
	if n.Labels[docker.LabelNetwork] != "" {
		return
	}
	for _, f := range d.engines {
		f.Await(ctx, n.ID)
	}
}

// Publish forwards host ports to an endpoint.
func (n dockerNode) Publish(
	ctx context.Context, id overlay.EndpointID, ports []overlay.Publish,
) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Publish(ctx, id, ports)
}

// Detach detaches a container.
func (n dockerNode) Detach(ctx context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	return n.d.Detach(ctx, r)
}
