package raftnode

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/internal/failpoint"
)

// A manager that has lost its log has forgotten what it acknowledged, and whom it voted for. If it
// went on as before, an entry that two of three had could be lost. So the leader takes its vote
// first. From then on it learns the log, and counts itself as a voter only by an entry after that:
// older ones that it reads again say that it is one, too.

// keyLearns is where the log's file keeps that entry.
var keyLearns = []byte("heddle/learns-after")

// never is an election timeout of a manager that must not stand for one.
const never = 365 * 24 * time.Hour

var errLearns = errors.New("this manager has lost its log, and has no vote until it has caught up")

// Forgot says that this manager has no log. It must not run before LearnAfter, unless it founds a
// cluster or the others are older than this.
func (n *Node) Forgot() bool {
	if n.learns.Load() > 0 {
		return false
	}
	used, err := n.Used()
	return err == nil && !used
}

// LearnAfter has a manager without a log take part in Raft without a vote, until an entry after
// this one gives it one. Call it before Run.
func (n *Node) LearnAfter(entry uint64) error {
	if err := n.store.store.SetUint64(keyLearns, entry); err != nil {
		return fmt.Errorf("write the raft log: %w", err)
	}
	n.learns.Store(entry)
	return nil
}

// learn returns when this manager may vote, or ctx has ended.
func (n *Node) learn(ctx context.Context, r *raft.Raft) {
	for n.learns.Load() > 0 {
		servers, last, err := n.Configured(ctx)
		if err == nil && last >= n.learns.Load() &&
			slices.Contains(servers, Server{n.Self, true}) &&
			failpoint.At("return/vote") == nil &&
			n.store.store.SetUint64(keyLearns, 0) == nil {
			n.learns.Store(0)
			_ = n.hurry(r) // fails for timeouts that the library refused at the start
			n.changed.broadcast()
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(n.Timing.Commit):
		}
	}
}

// hearing passes on what others ask of this manager, but for votes while it has none.
func (n *Node) hearing(in <-chan raft.RPC, enough <-chan struct{}) <-chan raft.RPC {
	if n.learns.Load() == 0 {
		return in
	}
	out := make(chan raft.RPC)
	go func() {
		for {
			select {
			case <-enough:
				return
			case rpc := <-in:
				if n.learns.Load() > 0 && refused(rpc) {
					continue
				}
				select {
				case out <- rpc:
				case <-enough:
					return
				}
			}
		}
	}()
	return out
}

// refused answers what asks for a vote, or for standing for election, with a no.
func refused(rpc raft.RPC) bool {
	switch r := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		rpc.Respond(&raft.RequestVoteResponse{RPCHeader: r.RPCHeader, Term: r.Term}, nil)
	case *raft.RequestPreVoteRequest:
		rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: r.RPCHeader, Term: r.Term}, nil)
	case *raft.TimeoutNowRequest:
		rpc.Respond(&raft.TimeoutNowResponse{RPCHeader: r.RPCHeader}, errLearns)
	default:
		return false
	}
	return true
}
