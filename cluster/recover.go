package cluster

import (
	"context"
	"maps"
	"net/netip"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// RecoveryInput is the input for recovering a cluster with a single manager.
type RecoveryInput = state.RecoveryInput

// ErrCurrent means that a manager's disk was not rolled back.
var ErrCurrent = state.ErrCurrent

// CollectState fetches cached cluster state newer than since from all other nodes in f, and from
// the nodes that those know of. Nodes that do not respond in time are omitted.
func CollectState(
	ctx context.Context, client *rpc.NodeClient, f *overlay.ClusterState, since uint64,
) map[overlay.NodeID]overlay.Held {
	held, nodes := map[overlay.NodeID]overlay.Held{}, maps.Clone(f.Nodes)
	asked := map[overlay.NodeID]bool{client.Self(): true}
	delete(nodes, client.Self())
	var complete uint64 // the highest revision at which a node has returned all its networks
	for len(nodes) > 0 {
		for id := range nodes {
			asked[id] = true
		}
		var g errgroup.Group
		g.SetLimit(nodeConcurrency)
		var mu sync.Mutex
		discovered := map[overlay.NodeID]overlay.Node{}
		for id := range nodes {
			g.Go(func() error {
				nodeCtx, cancel := context.WithTimeout(ctx, nodeTimeout)
				defer cancel()
				h, err := client.Held(nodeCtx, id, since)
				if err != nil {
					return nil
				}
				mu.Lock()
				hasUpdates := since > 0 && h.Told != nil && (h.Settings == nil || h.Told.Revision > complete)
				mu.Unlock()
				hasUpdates = hasUpdates && addUpdates(nodeCtx, client, id, since, &h)
				mu.Lock()
				defer mu.Unlock()
				if held[id] = h; hasUpdates {
					complete = max(complete, h.Told.Revision)
				}
				for other, n := range h.Nodes {
					if !asked[other] {
						discovered[other] = n
					}
				}
				return nil
			})
		}
		_ = g.Wait()
		nodes = discovered
	}
	return held
}

// addUpdates adds the objects that may have been updated after a revision, and reports whether the
// node returned them. A network does not record its last change, and older versions return only
// newly created services, so this takes a request for the node's whole state.
func addUpdates(
	ctx context.Context, client *rpc.NodeClient, id overlay.NodeID, since uint64, h *overlay.Held,
) bool {
	full, err := client.Held(ctx, id, 0)
	if err != nil {
		return false
	}
	maps.DeleteFunc(full.Services, func(_ overlay.ServiceID, s overlay.Service) bool {
		return max(s.Created, s.Updated) <= since
	})
	h.Networks, h.Services = full.Networks, full.Services
	return true
}

// LoggedRevision returns the revision reached by replaying this manager's whole log. Without a
// quorum, the manager cannot tell which entries are committed.
func (m *Manager) LoggedRevision() (uint64, error) {
	s := state.New()
	err := m.raft.Replay(machine{s})
	return s.View().Revision, err
}

// PlanRecovery is a dry run of Recover.
func (m *Manager) PlanRecovery(a RecoveryInput) (overlay.Recovery, error) {
	s := state.New()
	if err := m.raft.Replay(machine{s}); err != nil {
		return overlay.Recovery{}, err
	}
	return s.Recover(a)
}

// Recover starts a new epoch with this node as the only manager. Call it between Open and Run, and
// close the manager if it fails.
func (m *Manager) Recover(a RecoveryInput, control netip.AddrPort) (r overlay.Recovery, err error) {
	err = m.raft.Recover(control, func() (uint64, error) {
		var err error
		r, err = m.state.Recover(a)
		return m.state.View().Revision, err
	})
	return r, err
}

// AwaitLeadership waits until this manager is the leader and ready to serve.
func (vs *voters) AwaitLeadership(ctx context.Context) error {
	for {
		changed := vs.raft.LeaderChanged()
		if vs.raft.IsLeader() {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return overlay.Errorf(overlay.Unavailable,
				"this manager is not the leader yet: %w", context.Cause(ctx))
		}
	}
}
