package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// digestCheckInterval is the interval between comparisons of the managers' history digests.
const digestCheckInterval = 10 * time.Second

// mergeTimeout limits how long a returning node waits for the cluster state while its own is
// merged.
const mergeTimeout = 2 * time.Second

// histories detects divergence between this manager's history and those of other managers and
// nodes.
type histories struct {
	*voters
	nodeClient *rpc.NodeClient

	rolledBack atomic.Bool

	mu    sync.Mutex
	ahead map[overlay.NodeID]uint64 // nodes' revisions that were ahead of this manager
}

// History implements rpc.Source.
func (h *histories) History(entry uint64) rpc.History {
	at, digest := h.state.DigestAt(entry)
	return rpc.History{Entry: at, Digest: digest}
}

// watchDivergence periodically checks for divergence from the other managers, until ctx is done.
func (h *histories) watchDivergence(ctx context.Context) error {
	tick := time.NewTicker(digestCheckInterval)
	defer tick.Stop()
	for {
		leader := h.raft.LeaderChanged()
		select {
		case <-ctx.Done():
			return nil
		case <-leader:
		case <-tick.C:
		}
		if err := h.checkDivergence(ctx); err != nil {
			h.Log.Error("failed to compare state with the other managers; retrying", "err", err)
		}
	}
}

// checkDivergence compares digests at a log index that all reachable managers have, and halts this
// manager if it is the one that differs.
func (h *histories) checkDivergence(ctx context.Context) error {
	managers := h.state.View().Managers()
	if len(managers) == 1 {
		h.checkRollback(ctx)
		return nil
	}
	own := h.History(math.MaxUint64)
	if own.Digest == "" {
		return nil
	}
	digests := h.fetchDigests(ctx, managers, own.Entry)
	for _, s := range digests {
		own = h.History(min(own.Entry, s.Entry))
	}
	digests = h.fetchDigests(ctx, managers, own.Entry)
	if !outvoted(own, digests, h.raft.Leader(), len(managers)) {
		return nil
	}
	var name string
	for _, m := range managers {
		if m.ID == h.Self {
			name = m.Name
		}
	}
	return h.raft.Halt(fmt.Sprintf("its state differs from the other managers' at Raft log entry %d; run `heddle node demote %s`, then `heddle node promote %s`, to replace it with theirs (if there is no leader, first run `heddle recover` on another manager)", own.Entry, name, name))
}

// checkRollback compares the only manager with its own node's cached state, to detect a Raft log
// that was rolled back.
func (h *histories) checkRollback(ctx context.Context) {
	w, ok := h.LocalNode.(rpc.StateCache)
	if !ok || h.WasRolledBack() {
		return
	}
	if held, err := w.Held(ctx, math.MaxUint64); err == nil { // fails while the node is starting
		_ = h.CheckHistory(ctx, h.Self, rpc.History{Entry: held.Revision})
	}
}

// fetchDigests returns the digests of the reachable other managers at a log index.
func (h *histories) fetchDigests(
	ctx context.Context, managers []overlay.Node, entry uint64,
) map[overlay.NodeID]rpc.History {
	digests := map[overlay.NodeID]rpc.History{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, m := range managers {
		if m.ID == h.Self {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
			defer cancel()
			if s, err := h.nodeClient.History(ctx, m.ID, entry); err == nil {
				mu.Lock()
				defer mu.Unlock()
				digests[m.ID] = s
			}
		})
	}
	wg.Wait()
	return digests
}

// outvoted reports whether this manager is the one that diverged: a majority agrees on a different
// digest or, with two managers, the leader has a different one.
func outvoted(
	own rpc.History, digests map[overlay.NodeID]rpc.History, leader overlay.NodeID, all int,
) bool {
	count := map[string]int{}
	for id, s := range digests {
		if !own.Differs(s) {
			continue
		}
		count[s.Digest]++
		if 2*count[s.Digest] > all || (all == 2 && id == leader) {
			return true
		}
	}
	return false
}

// CheckHistory implements rpc.Source. If this is the only manager, a node with a newer or different
// history means that the manager's disk was rolled back.
func (h *histories) CheckHistory(ctx context.Context, node overlay.NodeID, theirs rpc.History) error {
	v := h.state.View()
	if theirs.Entry == 0 || overlay.EpochOf(theirs.Entry) != overlay.EpochOf(v.Revision) {
		h.mergeLateNode(ctx, node, theirs.Entry)
		return nil // the node gets the full state
	}
	own, sole := h.History(theirs.Entry), len(v.Managers()) == 1
	if sole && own.Entry < theirs.Entry { // the log may not be fully applied yet
		ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
		defer cancel()
		if err := h.AwaitLeadership(ctx); err != nil {
			return err
		}
		own = h.History(theirs.Entry)
	}
	switch {
	case own.Entry == theirs.Entry && !own.Differs(theirs):
		return nil
	case sole && (own.Entry == theirs.Entry || h.raft.Stats().Last < theirs.Entry):
		h.rolledBack.Store(true)
		return overlay.Errorf(overlay.Unavailable, "node %s has newer cluster state than this manager, which must recover it first", node.Short())
	case own.Entry == theirs.Entry:
		h.Log.Warn("a node's cluster state has diverged from the managers'; sending it the full state", "node", node, "revision", theirs.Entry)
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ahead == nil {
		h.ahead = map[overlay.NodeID]uint64{}
	}
	h.ahead[node] = theirs.Entry
	return nil
}

// WasRolledBack reports whether this is the only manager and a node has shown that its disk was
// rolled back. Recover repairs that.
func (h *histories) WasRolledBack() bool { return h.rolledBack.Load() }

// mergeLateNode merges state from an earlier epoch that a node holds and this history lacks,
// because the node was unreachable during a recovery.
func (h *histories) mergeLateNode(ctx context.Context, node overlay.NodeID, entry uint64) {
	end, known := h.state.EpochEnd(overlay.EpochOf(entry))
	if !known || entry <= end {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, mergeTimeout)
	defer cancel()
	held, err := h.nodeClient.Held(ctx, node, end)
	if err == nil && held.Revision == 0 {
		err = errors.New("its version does not report its state")
	}
	var revision uint64
	if err == nil {
		addUpdates(ctx, h.nodeClient, node, end, &held)
		revision, err = h.Client.Learn(ctx, rpc.LateState{Node: node, Held: held})
	}
	if err != nil {
		h.Log.Warn("failed to merge the state of a node that was unreachable during recovery; its addresses may be reassigned", "node", node, "err", err)
		return
	}
	if revision > 0 {
		select {
		case <-h.state.Changed(revision - 1):
		case <-ctx.Done():
		}
	}
}

// Learn implements rpc.Backend.
func (h *histories) Learn(ctx context.Context, l rpc.LateState) (revision uint64, err error) {
	c := state.Learn{Node: l.Node, Held: l.Held}
	c.Held.Told = nil // a node that was away cannot prove that something was removed
	if h.state.Level() < overlay.CoexistenceLevel {
		c.Held.Settings, c.Held.Checkpoint = nil, overlay.Signed{}
	}
	r, changed, err := h.state.TryLearn(c)
	if len(r.Reverted) > 0 {
		h.Log.Warn("a node that was unreachable during recovery holds changes that were reverted",
			"node", l.Node, "reverted", r.Reverted)
	}
	if err != nil || !changed {
		return 0, err
	}
	h.Log.Warn("merging the state of a node that was unreachable during recovery", "node",
		l.Node, "learned", r.Learned, "updated", r.Updated, "lost", r.Lost)
	c.Held.Networks = maps.Clone(c.Held.Networks)
	for _, n := range h.state.View().Networks() { // they were needed only for the comparison
		if c.Held.Networks[n.ID].PolicyVersion.Index <= n.PolicyVersion.Index {
			delete(c.Held.Networks, n.ID)
		}
	}
	done, err := propose[state.NodeResult](ctx, h.consensus, "learn", c)
	return done.Revision, err
}

// Ahead returns the nodes whose cluster state is still newer than this manager's log.
func (h *histories) Ahead() (nodes []overlay.NodeID) {
	newest := h.raft.Stats().Last
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, revision := range h.ahead {
		if revision > newest {
			nodes = append(nodes, id)
		} else {
			delete(h.ahead, id)
		}
	}
	return nodes
}
