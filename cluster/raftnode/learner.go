package raftnode

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/failpoint"
)

// A manager that has lost its log no longer knows what it acknowledged or whom it voted for. If it
// kept voting, an entry stored on two of three managers could be lost. The leader therefore first
// makes it a non-voter. It then catches up, and considers itself a voter only on the basis of a
// later entry, because the older entries that it replays also list it as one.

// keyVoteAfter stores that entry's index in the log file.
var keyVoteAfter = []byte("heddle/learns-after")

// never is the election timeout of a manager that must not become a candidate.
const never = 365 * 24 * time.Hour

// HasNoLog reports whether this manager has no log. If so, call LearnAfter before Run, unless it is
// bootstrapping a cluster or the other managers are too old to support that.
func (n *Node) HasNoLog() bool {
	if n.voteAfter.Load() > 0 {
		return false
	}
	hasState, err := n.HasState()
	return err == nil && !hasState
}

// LearnAfter makes a manager without a log act as a non-voter until an entry after the given one
// makes it a voter. Call it before Run.
func (n *Node) LearnAfter(entry uint64) error {
	if err := n.store.store.SetUint64(keyVoteAfter, entry); err != nil {
		return fmt.Errorf("failed to write Raft log: %w", err)
	}
	n.voteAfter.Store(entry)
	return nil
}

// awaitVote waits until this manager may vote again or ctx is done.
func (n *Node) awaitVote(ctx context.Context, r *instance) {
	for n.voteAfter.Load() > 0 {
		if n.regainVote(ctx) {
			n.voteAfter.Store(0)
			_ = r.applyTimeouts() // fails only for timeouts that would have been rejected at startup
			n.leaderChanged.broadcast()
			return
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(n.Timing.Commit):
		}
	}
}

// regainVote reports whether a late enough entry has made this manager a voter, and stores that on
// disk if so.
func (n *Node) regainVote(ctx context.Context) bool {
	servers, last, err := n.Configured(ctx)
	if err != nil || last < n.voteAfter.Load() {
		return false
	}
	if !slices.Contains(servers, Server{ID: n.Self, Voter: true}) {
		return false
	}

	if failpoint.At("return/vote") != nil {
		return false
	}
	return n.store.store.SetUint64(keyVoteAfter, 0) == nil
}
