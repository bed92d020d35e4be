//go:build linux

package daemon

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/internal/unixhttp"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/ipam"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// dockerNode is the node as Docker's engine sees it.
type dockerNode struct{ d *Daemon }

// Attach attaches a container whose namespace the engine is about to make.
func (n dockerNode) Attach(
	ctx context.Context, r overlay.AttachRequest,
) (overlay.AttachReply, error) {
	if !docker.BySwarm(ctx) {
		r.Sandbox = unixhttp.SeenByCaller(ctx, r.Sandbox)
		for _, f := range n.d.engines {
			if err := f.Admit(ctx, overlay.NetworkID(r.Network)); err != nil {
				return overlay.AttachReply{}, err
			}
		}
	}
	return n.d.Attach(ctx, r)
}

// facts are what the node knows, in a cluster or alone.
func (n dockerNode) facts() (*overlay.Facts, error) {
	if n.d.membership.alone() != nil {
		return localnet.Facts{Networks: n.d.core.own}.Facts(), nil
	}
	m, err := n.d.membership.joined()
	if err != nil {
		return nil, err
	}
	return localnet.Facts{Networks: n.d.core.own, Cluster: m.facts}.Facts(), nil
}

// Network is a network that this node knows. What it takes part in may be newer than the facts.
func (n dockerNode) Network(id overlay.NetworkID) (overlay.Network, bool) {
	f, err := n.facts()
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
	for _, g := range a.Granted() {
		if g.Network.ID == id {
			return g.Network, true
		}
	}
	return overlay.Network{}, false
}

// Networks are those that this node knows of: its own alone in no cluster.
func (n dockerNode) Networks() iter.Seq2[overlay.NetworkID, overlay.Network] {
	f, err := n.facts()
	if err != nil {
		f = &overlay.Facts{}
	}
	return f.All()
}

// AskNetworks asks the managers. What this node is in counts once nothing of that is under way.
func (n dockerNode) AskNetworks(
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

// CreateNetwork asks the managers for a network, or makes one of this node's own.
func (n dockerNode) CreateNetwork(
	ctx context.Context, s overlay.NetworkSpec,
) (overlay.NetworkID, error) {
	if s.Driver == overlay.DriverOverlay && n.d.inNoCluster() {
		return "", overlay.Errorf(overlay.NotMember, "this host is in no cluster; make one with `heddle init`, join one with `heddle join HOST --token T`, or add -o driver=bridge for a network of this host alone")
	}
	made, err := n.d.router().CreateNetwork(ctx, s)
	return made.ID, err
}

// RemoveNetwork asks the managers to remove one.
func (n dockerNode) RemoveNetwork(ctx context.Context, id overlay.NetworkID) error {
	return n.d.router().RemoveNetwork(ctx, string(id))
}

// UpdateNetwork changes a network and returns its labels.
func (n dockerNode) UpdateNetwork(
	ctx context.Context, id overlay.NetworkID, u overlay.NetworkUpdate,
) (map[string]string, error) {
	row, err := n.d.router().UpdateNetwork(ctx, string(id), u)
	return row.Labels, err
}

// RemoveIfUnused removes a network that was created through Docker, unless another host needs it.
func (n dockerNode) RemoveIfUnused(ctx context.Context, id overlay.NetworkID) error {
	return n.d.docker.RemoveIfUnused(ctx, id)
}

// Self returns this node's ID and name, which are empty outside a cluster.
func (n dockerNode) Self() (overlay.NodeID, string) {
	m := n.d.membership.current()
	if m == nil {
		return "", ""
	}
	id := m.cred.Identity().Node
	return id, m.facts().NodeName(id)
}

// Removed reports whether a node has been removed from the cluster.
func (n dockerNode) Removed(id overlay.NodeID) bool {
	m := n.d.membership.current()
	return m != nil && m.facts().Removed(id)
}

// Endpoints are this node's.
func (n dockerNode) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	return n.d.endpoints(ctx)
}

// Subnet is one of the cluster's pools, or in no cluster of this node's own, beside what this host
// routes and the networks that it knows. Another host may choose the same at the same moment:
// networks may have equal subnets.
func (n dockerNode) Subnet(v4 bool, bits int, beside []netip.Prefix) (netip.Prefix, error) {
	if n.d.membership.current() == nil {
		return n.d.ownSubnet(v4, bits, beside)
	}
	f, err := n.facts()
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
	p, ok := ipam.NextSubnet(f.Params.Pools, v4, bits, &used, slices.Concat(beside, routes))
	if !ok {
		return p, overlay.Errorf(overlay.Exhausted, "no subnet is free in the address pools beside what this host routes; name one with --subnet 10.20.0.0/16")
	}
	return p, nil
}

// Reserve keeps an address for a container.
func (n dockerNode) Reserve(
	ctx context.Context, id overlay.NetworkID, v4 bool, asked netip.Addr,
) (netip.Addr, error) {
	a, err := n.d.membership.agent()
	if err != nil {
		return netip.Addr{}, err
	}
	return a.Reserve(ctx, id, v4, asked)
}

// Return gives such an address back.
func (n dockerNode) Return(ctx context.Context, id overlay.NetworkID, ip netip.Addr) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.Return(ctx, id, ip)
}

// HoldPorts keeps others from binding these TCP ports of the host, and releases all others.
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

// Publish makes ports of this host lead to an endpoint.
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
