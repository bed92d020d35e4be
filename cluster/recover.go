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

// Alone is what a manager goes on with when the others are lost for good.
type Alone = state.Alone

// ErrCurrent says that a manager's disk was not set back.
var ErrCurrent = state.ErrCurrent

// AskOthers asks all other nodes that the facts name, and those that these name, what they hold of
// the managers' word that is later than a revision. Who does not answer within a moment is left
// out.
func AskOthers(
	ctx context.Context, all *rpc.Holders, f *overlay.Facts, since uint64,
) map[overlay.NodeID]overlay.Held {
	held, nodes := map[overlay.NodeID]overlay.Held{}, maps.Clone(f.Nodes)
	asked := map[overlay.NodeID]bool{all.Self(): true}
	delete(nodes, all.Self())
	var complete uint64 // the highest revision at which a node has returned all its networks
	for len(nodes) > 0 {
		for id := range nodes {
			asked[id] = true
		}
		var g errgroup.Group
		g.SetLimit(askWidth)
		var mu sync.Mutex
		named := map[overlay.NodeID]overlay.Node{}
		for id := range nodes {
			g.Go(func() error {
				wait, cancel := context.WithTimeout(ctx, askTime)
				defer cancel()
				h, err := all.Held(wait, id, since)
				if err != nil {
					return nil
				}
				mu.Lock()
				more := since > 0 && h.Told != nil && (h.Settings == nil || h.Told.Revision > complete)
				mu.Unlock()
				more = more && addUpdates(wait, all, id, since, &h)
				mu.Lock()
				defer mu.Unlock()
				if held[id] = h; more {
					complete = max(complete, h.Told.Revision)
				}
				for other, n := range h.Nodes {
					if !asked[other] {
						named[other] = n
					}
				}
				return nil
			})
		}
		_ = g.Wait()
		nodes = named
	}
	return held
}

// addUpdates adds the objects that may have been updated after a revision, and reports whether the
// node returned them. A network does not record its last change, and older versions return only
// newly created services, so this takes a request for the node's whole state.
func addUpdates(
	ctx context.Context, all *rpc.Holders, id overlay.NodeID, since uint64, h *overlay.Held,
) bool {
	whole, err := all.Held(ctx, id, 0)
	if err != nil {
		return false
	}
	maps.DeleteFunc(whole.Services, func(_ overlay.ServiceID, s overlay.Service) bool {
		return max(s.Created, s.Updated) <= since
	})
	h.Networks, h.Services = whole.Networks, whole.Services
	return true
}

// Logged is the revision to which this manager's log leads. Without a quorum the manager itself
// does not know yet what of it counts.
func (m *Manager) Logged() (uint64, error) {
	s := state.New()
	err := m.raft.Replay(machine{s})
	return s.View().Revision, err
}

// TryAlone says what Recover would do.
func (m *Manager) TryAlone(a Alone) (overlay.Recovery, error) {
	s := state.New()
	if err := m.raft.Replay(machine{s}); err != nil {
		return overlay.Recovery{}, err
	}
	return s.Recover(a)
}

// Recover makes this manager the only one, in the cluster's next epoch. It is called between Open
// and Run; close the manager when it fails.
func (m *Manager) Recover(a Alone, control netip.AddrPort) (r overlay.Recovery, err error) {
	err = m.raft.Recover(control, func() (uint64, error) {
		var err error
		r, err = m.state.Recover(a)
		return m.state.View().Revision, err
	})
	return r, err
}

// Led returns when this manager leads, and answers.
func (vs *voters) Led(ctx context.Context) error {
	for {
		changed := vs.raft.LeaderChanged()
		if vs.raft.Leads() {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return overlay.Errorf(overlay.Unavailable,
				"this manager does not lead yet: %w", context.Cause(ctx))
		}
	}
}
