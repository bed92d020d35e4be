//go:build linux

package trace

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Node holds the components of a running daemon that a trace inspects.
type Node struct {
	Sources      ruleset.Sources // for the remedies of the host's firewall
	LastBackends map[overlay.ServiceID]services.LastBackend

	Name         string
	Kernel       *kernel.Kernel
	Reconciler   *reconcile.Loop
	FastPath     fastpath.Status
	Agent        *agent.Agent
	Policies     Policies
	LimitHistory *LimitHistory
	Inspect      func(overlay.NodeID) rpc.Inspector // returns a client for any node
	LeftBehind   judge.LeftBehind
	Zones        map[overlay.NetworkID]*zone.Zone // the networks of local workloads

	// The remaining fields are unset if the node is not in a cluster.
	Nodes     map[overlay.NodeID]overlay.Node
	State     *overlay.ClusterState
	Caller    *overlay.Node // the worker that sent the request, or nil
	Transit   netip.Prefix  // holds the nodes' IPv4 transit addresses
	Latency   rpc.Latency
	Floating  FloatingIPs
	Peers     func() []overlay.PeerStatus // with their paths
	Claims    func(overlay.NetworkID) []*overlay.Claim
	DataPath  netip.Addr // this node's data-path address
	DataPaths overlay.DataPaths
	Ports     []uint16 // the UDP ports on which overlay traffic arrives
}

// End inspects this node's end of a path while both ends send probes, and returns its stages.
func (n Node) End(ctx context.Context, q tracing.EndRequest) (out tracing.EndReply, err error) {
	if q.Floating.IsValid() && n.Floating != nil {
		return tracing.EndReply{Floating: n.Floating.Role(q.Floating)}, nil
	}
	if len(q.Expect) > 0 {
		return out, n.expect(q.Expect)
	}
	if q.Published.IsValid() {
		return n.published(ctx, q), nil
	}

	local, err := n.Agent.Endpoints(ctx)
	if err != nil {
		return out, err
	}
	i := slices.IndexFunc(local, func(e overlay.Endpoint) bool { return e.ID == cmp.Or(q.Backend, q.Endpoint) })
	if i < 0 {
		return out, overlay.Errorf(overlay.NotFound, "the workload no longer exists on %s", n.Name)
	}
	endpoint := local[i]

	if q.Backend != "" {
		return tracing.EndReply{Answer: n.connectFromGateway(ctx, endpoint, q.Own.Port)}, nil
	}
	if endpoint.Device != nil {
		return out, overlay.Errorf(overlay.Unsupported, "cannot trace %s, which is a device; check its latest handshake with `heddle device ls` on %s", endpoint.Name, n.Name)
	}

	r := n.initialState(endpoint, local, q)
	if !r.Remote.Addr.IsValid() {
		return tracing.EndReply{Out: []tracing.Stage{missingRecordStage(r, q.Other)}}, nil
	}
	e := inspector{Node: n, endpoint: endpoint, q: q, r: &r}
	if out, found := e.otherExit(ctx); found {
		out.Exit = siblingWith(local, endpoint, out.Source)
		return out, nil
	}
	return e.inspect(ctx), nil
}

// initialState returns what is known about both ends before anything is inspected. local holds all
// endpoints of this node.
func (n Node) initialState(e overlay.Endpoint, local []overlay.Endpoint, q tracing.EndRequest) EndState {
	r := EndState{
		Node:    n.Name,
		Network: e.NetworkName,
		Port:    q.Own,
		Service: q.Service,
		Local: Workload{
			Name:  e.Name,
			Addr:  address(e, q.Six),
			MAC:   datapath.MAC(e.MAC),
			Link:  e.Interface,
			Enter: doctor.Enter(e.Namespace),
			VM:    e.VM,
			Host:  e.Host,
		},
	}

	if z := n.Zones[e.NetworkID]; z != nil {
		r.Internal = z.Internal
		for _, s := range z.Subnets {
			r.Subnets = append(r.Subnets, s.Prefix)
		}
	}

	if q.Outside.IsValid() {
		r.Outside = true
		r.Remote.Addr = q.Outside
	} else {
		r.Remote, r.Peer = n.otherEnd(local, e.NetworkID, q)
		peer := n.peerNamed(r.Peer)
		r.Path = peer.Path
		if z := n.Zones[e.NetworkID]; z != nil && z.Driver == overlay.DriverOverlay {
			r.DataPath = n.DataPaths.To(peer.Node, z.Encrypted)
		}
	}
	return r
}

// peerNamed returns this node's view of the node with the given name.
func (n Node) peerNamed(name string) overlay.PeerStatus {
	if n.Peers == nil {
		return overlay.PeerStatus{}
	}
	for _, p := range n.Peers() {
		if p.Name == name {
			return p
		}
	}
	return overlay.PeerStatus{}
}

// otherEnd returns the other end and the name of its node, as far as this node knows them.
func (n Node) otherEnd(
	local []overlay.Endpoint, network overlay.NetworkID, q tracing.EndRequest,
) (w Workload, node string) {
	for _, e := range local {
		if e.ID == q.Other {
			return Workload{Name: e.Name, Addr: address(e, q.Six), MAC: datapath.MAC(e.MAC)}, n.Name
		}
	}

	if n.Claims == nil {
		return w, ""
	}
	for _, c := range n.Claims(network) {
		if c.Record.Endpoint != q.Other || c.Record.Deleted {
			continue
		}
		w = Workload{Name: c.Record.Workload, MAC: datapath.MAC(c.Record.MAC)}
		for _, ip := range c.Record.IPs {
			if ip.Is6() == q.Six {
				w.Addr = ip
			}
		}
		return w, n.Nodes[c.Record.Owner].Name
	}
	return w, ""
}
