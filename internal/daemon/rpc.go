//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// managerControl implements the agent's requests to the managers.
type managerControl struct{ m *member }

// stateTimeout is how long an attach waits for the cluster state to catch up with a lease.
const stateTimeout = time.Second

func (c managerControl) Grant(
	ctx context.Context, network string, want int, addrs []netip.Addr, _ overlay.MAC,
) (agent.NetworkLeases, error) {
	return c.granted(ctx)(
		c.m.client.Grant(ctx, rpc.GrantRequest{Network: network, Want: want, Addrs: addrs}))
}

// granted returns a function that waits until this node can verify a grant, and then returns it. A
// node that was offline during a signing key rotation receives the new key shortly after the grant.
func (c managerControl) granted(
	ctx context.Context,
) func(rpc.GrantReply, error) (agent.NetworkLeases, error) {
	return func(g rpc.GrantReply, err error) (agent.NetworkLeases, error) {
		ctx, cancel := context.WithTimeout(ctx, stateTimeout)
		defer cancel()
		_ = c.m.watcher.Load().Await(ctx, func(f *overlay.ClusterState) bool {
			return err != nil ||
				overlay.Trust{Ring: f.Ring}.Signs(g.Leases[c.m.cred.Identity().Node])
		})
		return agent.NetworkLeases(g), err
	}
}

// AwaitNetwork waits for the cluster state of a network in which this node has just obtained a lease. That
// state includes the network's services, and a workload attached before it arrives would not be
// recognized as a backend. The attach proceeds after a timeout, which can occur if the manager that
// streams the state lags behind the one that granted the lease.
func (c managerControl) AwaitNetwork(ctx context.Context, id overlay.NetworkID) {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	err := c.m.watcher.Load().Await(ctx,
		func(f *overlay.ClusterState) bool { return f.Leases[id][c.m.cred.Identity().Node].Body != nil })
	if err != nil {
		c.m.log.Debug("timed out waiting for the network's cluster state", "network", id)
	}
}

func (c managerControl) Refill(
	ctx context.Context, network overlay.NetworkID,
) (agent.NetworkLeases, error) {
	return c.granted(ctx)(c.m.client.Grant(ctx,
		rpc.GrantRequest{Network: string(network), Spare: true}))
}

func (c managerControl) Enter(
	ctx context.Context, network overlay.NetworkID,
) (agent.NetworkLeases, error) {
	return c.granted(ctx)(
		c.m.client.Grant(ctx, rpc.GrantRequest{Network: string(network), Bare: true}))
}

func (c managerControl) Release(ctx context.Context, s overlay.Signed) (agent.NetworkLeases, error) {
	g, err := c.m.client.Release(ctx, s)
	return agent.NetworkLeases(g), err
}

// nodeService handles RPCs from other nodes: managers' requests about this node's leases, keys and
// ports, and read-only queries. Most fail with errStarting until the agent exists.
type nodeService struct {
	rpc.Inspector
	m *member
}

// The rpc handler discovers these interfaces with type assertions, so a missing method would
// silently disable its routes.
var (
	_ rpc.StateCache = nodeService{}
	_ rpc.Inspector  = nodeService{}
	_ rpc.Journals   = nodeService{}
	_ interface {
		HasLeader() bool
		Remember(rpc.Manager)
	} = nodeService{}
)

func (h nodeService) Release(
	ctx context.Context, r overlay.ReleaseRequest,
) (overlay.ReleaseReply, error) {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return overlay.ReleaseReply{}, errStarting
	}
	return a.Release(ctx, r)
}

func (h nodeService) AwaitRemoval(ctx context.Context, n overlay.NodeID) error {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return errStarting
	}
	return a.ConfirmNodeRemoved(ctx, n)
}

func (h nodeService) ConfirmKeys(ctx context.Context, revision uint64) error {
	if h.m.rpcAgent.Load() == nil {
		return errStarting
	}
	if err := h.m.watcher.Load().Await(ctx, func(f *overlay.ClusterState) bool {
		return f.Revision >= revision
	}); err != nil {
		return overlay.Errorf(overlay.Unavailable, "this node has not received the new keys yet: %w", err)
	}
	return h.m.applyKeys(ctx)
}

func (h nodeService) PortsInUse(_ context.Context, ports []overlay.Publish) ([]overlay.KeptPort, error) {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return nil, errStarting
	}
	return a.HostListeners(ports)
}

func (h nodeService) Held(_ context.Context, since uint64) (overlay.Held, error) {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return overlay.Held{}, errStarting
	}
	held := h.m.state().HeldSince(since)
	// A non-voter does not count toward quorum.
	manager := h.m.role.running()
	held.Manager = manager != nil && manager.Voter()
	for _, n := range a.Leases() { // grants may be newer than the cluster state
		if n.Network.Scope() == overlay.ScopeNode {
			continue
		}
		if n.Network.Created > since {
			held.Networks[n.Network.ID] = n.Network
		}
		held.Revision = max(held.Revision, n.Revision)
		held.AddLeases(n.Leases, since)
	}
	return held, nil
}

func (h nodeService) Removal(n overlay.NodeID) (s overlay.Signed, out bool) {
	if f := h.m.state(); f != nil {
		s, out = f.Removals[n]
	}
	return s, out
}

var errStarting = overlay.Errorf(overlay.Unavailable,
	"the daemon is still starting; try again shortly")

// observer gives the local manager access to this node's gossip state.
type observer struct{ m *member }

// Peer returns a node's status and version.
func (o observer) Peer(id overlay.NodeID) (status, version string) {
	g := o.m.gossip.Load()
	if g == nil {
		return "unknown", ""
	}
	r, _ := g.Record(id)
	version = r.Hello.Version
	if id == o.m.cred.Identity().Node {
		return "ready", version
	}
	switch p, _ := g.PeerStatus(id); p.State {
	case "alive", "suspect":
		return "ready", version
	case "dead":
		return "down", version
	}
	return "unknown", version
}

// Record returns a node's record.
func (o observer) Record(id overlay.NodeID) (r overlay.NodeRecord, ok bool) {
	if g := o.m.gossip.Load(); g != nil {
		return g.Record(id)
	}
	return r, false
}

// Claims returns a network's verified endpoint records.
func (o observer) Claims(id overlay.NetworkID) []*overlay.Claim {
	if g := o.m.gossip.Load(); g != nil {
		return g.Claims(id)
	}
	return nil
}

// Suspended returns the nodes that gossip considers dead.
func (o observer) Suspended() map[overlay.NodeID]time.Time {
	if g := o.m.gossip.Load(); g != nil {
		return g.Down()
	}
	return nil
}

// Refresh brings the claims of the given live nodes up to date.
func (o observer) Refresh(ctx context.Context, nodes []overlay.NodeID) error {
	if g := o.m.gossip.Load(); g != nil {
		return g.Refresh(ctx, nodes)
	}
	return errStarting
}
