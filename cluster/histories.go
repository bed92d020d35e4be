package cluster

import (
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
)

// digestCheckInterval is the interval between comparisons of the managers' history digests.
const digestCheckInterval = 10 * time.Second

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
		leaderChanged := h.raft.LeaderChanged()
		select {
		case <-ctx.Done():
			return nil
		case <-leaderChanged:
		case <-tick.C:
		}

		if err := h.checkDivergence(ctx); err != nil {
			lasting.Error(h.Log, digestCheckInterval, "failed to compare state with the other managers; retrying", "err", err)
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

	// The first round finds the lowest index that a manager has reached, and the second compares there.
	for _, theirs := range h.fetchDigests(ctx, managers, own.Entry) {
		own = h.History(min(own.Entry, theirs.Entry))
	}
	digests := h.fetchDigests(ctx, managers, own.Entry)
	if !outvoted(own, digests, h.raft.Leader(), len(managers)) {
		return nil
	}

	var name string
	for _, manager := range managers {
		if manager.ID == h.Self {
			name = manager.Name
		}
	}
	return h.raft.Halt(fmt.Sprintf(
		"its state differs from the other managers' at Raft log entry %d; run `heddle node demote %s`, then `heddle node promote %s`, to replace it with theirs (if there is no leader, first run `heddle recover` on another manager)",
		own.Entry, name, name))
}

// checkRollback compares the only manager with its own node's cached state, to detect a Raft log
// that was rolled back.
func (h *histories) checkRollback(ctx context.Context) {
	cache, ok := h.LocalNode.(rpc.StateCache)
	if !ok || h.WasRolledBack() {
		return
	}

	cached, err := cache.Held(ctx, math.MaxUint64)
	if err != nil {
		return // the node is still starting
	}
	_ = h.CheckHistory(ctx, h.Self, rpc.History{Entry: cached.Revision})
}

// fetchDigests returns the digests of the reachable other managers at a log index.
func (h *histories) fetchDigests(
	ctx context.Context, managers []overlay.Node, entry uint64,
) map[overlay.NodeID]rpc.History {
	digests := map[overlay.NodeID]rpc.History{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, manager := range managers {
		if manager.ID == h.Self {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, h.forNodes(nodeTimeout))
			defer cancel()
			history, err := h.nodeClient.History(ctx, manager.ID, entry)
			if err != nil {
				return
			}

			mu.Lock()
			defer mu.Unlock()
			digests[manager.ID] = history
		})
	}
	wg.Wait()
	return digests
}

// outvoted reports whether this manager is the one that diverged: a majority agrees on a different
// digest or, with two managers, the leader has a different one.
func outvoted(own rpc.History, digests map[overlay.NodeID]rpc.History, leader overlay.NodeID, managers int) bool {
	votes := map[string]int{}
	for id, theirs := range digests {
		if !own.Differs(theirs) {
			continue
		}

		votes[theirs.Digest]++
		isMajority := 2*votes[theirs.Digest] > managers
		if isMajority || (managers == 2 && id == leader) {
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

	own := h.History(theirs.Entry)
	isSoleManager := len(v.Managers()) == 1
	if isSoleManager && own.Entry < theirs.Entry { // the log may not be fully applied yet
		ctx, cancel := context.WithTimeout(ctx, h.forNodes(nodeTimeout))
		defer cancel()
		if err := h.AwaitLeadership(ctx); err != nil {
			return err
		}
		own = h.History(theirs.Entry)
	}

	hasEntry := own.Entry == theirs.Entry
	if hasEntry && !own.Differs(theirs) {
		return nil
	}
	if isSoleManager && (hasEntry || h.raft.Stats().Last < theirs.Entry) {
		h.rolledBack.Store(true)
		return overlay.Errorf(overlay.Unavailable,
			"node %s has newer cluster state than this manager, which must recover it first", node.Short())
	}

	if hasEntry {
		h.Log.Warn("a node's cluster state has diverged from the managers'; sending it the full state",
			"node", node, "revision", theirs.Entry)
	} else {
		h.noteAhead(node, theirs.Entry)
	}
	return nil
}

// WasRolledBack reports whether this is the only manager and a node has shown that its disk was
// rolled back. Recover repairs that.
func (h *histories) WasRolledBack() bool { return h.rolledBack.Load() }

// noteAhead records that a node has a revision that this manager has not applied.
func (h *histories) noteAhead(node overlay.NodeID, revision uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ahead == nil {
		h.ahead = map[overlay.NodeID]uint64{}
	}
	h.ahead[node] = revision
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
