//go:build linux

package daemon

import (
	"context"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// nodeService handles RPCs from other nodes: managers' requests about this node's leases, keys and
// ports, and read-only queries. Most fail with errStarting until the agent exists.
type nodeService struct {
	peerQueries
	m *member
}

// peerQueries are the requests from other nodes that the Daemon serves itself.
type peerQueries interface {
	rpc.Inspector
	rpc.Confirmer
}

// The rpc handler discovers these interfaces with type assertions, so a missing method would
// silently disable its routes.
var (
	_ rpc.StateCache = nodeService{}
	_ rpc.Inspector  = nodeService{}
	_ rpc.Confirmer  = nodeService{}
	_ rpc.Journals   = nodeService{}
	_ interface {
		HasLeader() bool
		Remember(rpc.Manager)
	} = nodeService{}
)

func (m *member) nodeService() nodeService {
	return nodeService{peerQueries: m.membership.inspector, m: m}
}

// Release handles a manager's request to release idle addresses.
func (h nodeService) Release(ctx context.Context, r overlay.ReleaseRequest) (overlay.ReleaseReply, error) {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return overlay.ReleaseReply{}, errStarting
	}
	return a.Release(ctx, r)
}

// AwaitRemoval returns nil once the kernel has no entries that point to a removed node.
func (h nodeService) AwaitRemoval(ctx context.Context, node overlay.NodeID) error {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return errStarting
	}
	return a.ConfirmNodeRemoved(ctx, node)
}

// ConfirmKeys returns nil once this node uses the keys of the given revision or a later one.
func (h nodeService) ConfirmKeys(ctx context.Context, revision uint64) error {
	if h.m.rpcAgent.Load() == nil {
		return errStarting
	}

	if err := h.m.watcher.Load().AwaitRevision(ctx, revision); err != nil {
		return overlay.Errorf(overlay.Unavailable, "this node has not received the new keys yet: %w", err)
	}
	return h.m.applyKeys(ctx)
}

// PortsInUse returns those of the given ports on which local processes are listening.
func (h nodeService) PortsInUse(_ context.Context, ports []overlay.Publish) ([]overlay.KeptPort, error) {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return nil, errStarting
	}
	return a.HostListeners(ports)
}

// Held returns this node's cached state that is newer than revision since, for a recovery.
func (h nodeService) Held(_ context.Context, since uint64) (overlay.Held, error) {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return overlay.Held{}, errStarting
	}

	cached := h.m.state().HeldSince(since)
	// A non-voter does not count toward quorum.
	manager := h.m.role.running()
	cached.Manager = manager != nil && manager.IsVoter()

	for _, n := range a.Leases() { // grants may be newer than the cluster state
		if n.Network.Scope() == overlay.ScopeNode {
			continue
		}
		if n.Network.Created > since {
			cached.Networks[n.Network.ID] = n.Network
		}
		cached.Revision = max(cached.Revision, n.Revision)
		cached.AddLeases(n.Leases, since)
	}
	return cached, nil
}

// Removal returns the signed removal of a node, if the cluster state has one.
func (h nodeService) Removal(node overlay.NodeID) (removal overlay.Signed, removed bool) {
	if state := h.m.state(); state != nil {
		removal, removed = state.Removals[node]
	}
	return removal, removed
}

var errStarting = overlay.Errorf(overlay.Unavailable,
	"the daemon is still starting; try again shortly")

// HasLeader reports whether this node can reach managers that have a leader.
func (h nodeService) HasLeader() bool {
	return h.m.watcher.Load() != nil && h.m.watcher.Load().HasLeader()
}

// Remember remembers a manager as a fallback for those in the cluster state.
func (h nodeService) Remember(m rpc.Manager) { h.m.client.Remember(m) }
