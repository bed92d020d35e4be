package raftnode

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
)

var errStarting = overlay.Errorf(overlay.Unavailable,
	"the manager on this node is starting or stopping: %w", ErrNotLeader)

func (n *Node) running() (*raft.Raft, error) {
	select {
	case <-n.stopped:
		return nil, errStarting
	default:
	}
	if r := n.raft.Load(); r != nil {
		return r, nil
	}
	return nil, errStarting
}

// await waits for a future, or until ctx is done.
func (n *Node) await(ctx context.Context, f raft.Future) error {
	failOnShutdown(f, n.stopped)
	done := make(chan error, 1)
	go func() { done <- f.Error() }() // returns at the latest when the node stops
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-n.store.failed:
		return raft.ErrRaftShutdown
	}
}

// failOnShutdown makes a future fail when the node stops. Futures that are still queued at shutdown
// never complete, and would keep the whole Raft instance in memory. The library has a field for
// this but sets it on only some futures.
func failOnShutdown(f raft.Future, stopped chan struct{}) {
	if v := reflect.ValueOf(f); v.Kind() == reflect.Pointer {
		if end := v.Elem().FieldByName("ShutdownCh"); end.IsValid() && end.IsNil() {
			end.Set(reflect.ValueOf(stopped))
		}
	}
}

// Propose commits a command and returns the state machine's result. Unavailable errors wrap
// ErrNotLeader if the command was not applied, and otherwise ErrUnknown.
func (n *Node) Propose(ctx context.Context, command []byte) (any, error) {
	r, err := n.running()
	if err != nil {
		return nil, err
	}
	if err := failpoint.At("write/propose"); err != nil {
		return nil, err
	}
	begun := time.Now()
	f := r.Apply(command, enqueueTimeout)
	if err = n.await(ctx, f); err == nil {
		n.Times.Commits.Add(time.Since(begun))
		err = failpoint.At("write/committed")
	}
	if err != nil {
		return nil, proposeError(err)
	}
	if failure, ok := f.Response().(applyFailure); ok {
		return nil, overlay.Errorf(overlay.Internal, "failed to apply the Raft log: %w", failure.err)
	}
	return f.Response(), nil
}

func proposeError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress),
		errors.Is(err, raft.ErrEnqueueTimeout):
		return overlay.Errorf(overlay.Unavailable, "the change was not applied (%v); try again: %w",
			err, ErrNotLeader)
	}
	return overlay.Errorf(overlay.Unavailable,
		"a quorum of managers did not respond in time (%v): %w", err, ErrUnknown)
}

// VerifyLeader confirms that this node is the leader and has applied everything committed before
// the call, so that reading the state is linearizable.
func (n *Node) VerifyLeader(ctx context.Context) error {
	r, err := n.running()
	if err != nil {
		return err
	}
	read := n.acks.beginRead()
	for {
		wait := n.changed.wait()
		if r.State() != raft.Leader {
			return overlay.Errorf(overlay.Unavailable, "%w", ErrNotLeader)
		}
		// This leader has applied every write that it acknowledged, and those of earlier leaders
		// once it is ready. The term must therefore be the same before and after the check.
		term := r.CurrentTerm()
		if n.ready.Load() == term {
			if err := n.await(ctx, r.VerifyLeader()); err != nil {
				return overlay.Errorf(overlay.Unavailable,
					"failed to confirm leadership (%v): %w", err,
					ErrNotLeader)
			}
			servers := r.GetConfiguration().Configuration().Servers
			if n.acks.confirm(read, raft.ServerID(n.Self), servers) && r.CurrentTerm() == term {
				return nil
			}
			continue
		}
		select {
		case <-wait:
		case <-ctx.Done():
			return overlay.Errorf(overlay.Unavailable, "this manager was just elected and is not ready: %w",
				ErrNotLeader)
		}
	}
}

// Leader returns the current leader, or "" if it is unknown.
func (n *Node) Leader() overlay.NodeID {
	r, err := n.running()
	if err != nil {
		return ""
	}
	_, id := r.LeaderWithID()
	return overlay.NodeID(id)
}

// IsLeader reports whether this node is the leader and has applied all earlier entries.
func (n *Node) IsLeader() bool {
	r, err := n.running()
	return err == nil && r.State() == raft.Leader && n.ready.Load() == r.CurrentTerm()
}

// LeaderChanged returns a channel that is closed when Leader or IsLeader may have changed.
func (n *Node) LeaderChanged() <-chan struct{} { return n.changed.wait() }

// Applied returns a channel that is closed when the state has changed.
func (n *Node) Applied() <-chan struct{} { return n.fsm.appliedSignal.wait() }

// Stats is a node's Raft status.
type Stats struct {
	Leader overlay.NodeID
	Term   uint64
	Commit uint64 // index of the newest committed entry
	Last   uint64 // index of the newest entry in the log
	// Contact is the time since the last leader contact: 0 on the leader, and -1 if there was none.
	Contact time.Duration
}

// Stats returns the node's status without blocking.
func (n *Node) Stats() Stats {
	r, err := n.running()
	if err != nil {
		return Stats{Contact: -1}
	}
	s := Stats{
		Leader: n.Leader(), Term: r.CurrentTerm(), Commit: r.CommitIndex(), Last: r.LastIndex(),
		Contact: -1,
	}
	if at := r.LastContact(); r.State() == raft.Leader {
		s.Contact = 0
	} else if !at.IsZero() {
		s.Contact = time.Since(at)
	}
	return s
}

// Server is a member of the Raft configuration.
type Server struct {
	ID    overlay.NodeID
	Voter bool
}

// Servers returns the latest Raft configuration.
func (n *Node) Servers() (out []Server, err error) {
	r, err := n.running()
	if err != nil {
		return nil, err
	}
	f := r.GetConfiguration()
	if err := f.Error(); err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "failed to read Raft configuration: %w", err)
	}
	for _, s := range f.Configuration().Servers {
		out = append(out, Server{overlay.NodeID(s.ID), s.Suffrage == raft.Voter})
	}
	return out, nil
}

// Configured returns a configuration that is current at least up to the returned entry. The library
// does not expose the configuration's own index.
func (n *Node) Configured(ctx context.Context) (out []Server, entry uint64, err error) {
	r, err := n.running()
	if err != nil {
		return nil, 0, err
	}
	entry = r.LastIndex()
	// The library handles this request between two messages from the leader, even on a follower. By
	// then, the message that delivered the entry has also updated the configuration.
	between := r.VerifyLeader()
	_ = n.await(ctx, between)
	if ctx.Err() != nil {
		return nil, 0, context.Cause(ctx)
	}
	out, err = n.Servers()
	return out, entry, err
}

// IsVoter reports whether this manager is a voter.
func (n *Node) IsVoter() bool {
	servers, err := n.Servers()
	return err == nil && n.voteAfter.Load() == 0 && slices.Contains(servers, Server{n.Self, true})
}

// change changes the configuration and waits for the commit.
func (n *Node) change(ctx context.Context, what string, f func(*raft.Raft) raft.Future) error {
	r, err := n.running()
	if err != nil {
		return err
	}
	if err := n.await(ctx, f(r)); err != nil {
		return fmt.Errorf("failed to %s: %w", what, proposeError(err))
	}
	return nil
}

// AddLearner adds a manager as a non-voter. It must be called on the leader.
func (n *Node) AddLearner(ctx context.Context, id overlay.NodeID, control netip.AddrPort) error {
	return n.change(ctx, "add manager "+id.Short()+" to Raft", func(r *raft.Raft) raft.Future {
		return r.AddNonvoter(raft.ServerID(id), serverAddress(id, control.String()), 0,
			enqueueTimeout)
	})
}

// AddVoter makes a manager a voter. It must be called on the leader.
func (n *Node) AddVoter(ctx context.Context, id overlay.NodeID, control netip.AddrPort) error {
	return n.change(ctx, "make manager "+id.Short()+" a voter", func(r *raft.Raft) raft.Future {
		return r.AddVoter(raft.ServerID(id), serverAddress(id, control.String()), 0, enqueueTimeout)
	})
}

// Demote makes a manager a non-voter. It must be called on the leader.
func (n *Node) Demote(ctx context.Context, id overlay.NodeID) error {
	return n.change(ctx, "revoke the vote of manager "+id.Short(), func(r *raft.Raft) raft.Future {
		return r.DemoteVoter(raft.ServerID(id), 0, enqueueTimeout)
	})
}

// Remove removes a manager from the configuration. It must be called on the leader, which cannot
// remove itself; see Transfer.
func (n *Node) Remove(ctx context.Context, id overlay.NodeID) error {
	return n.change(ctx, "remove manager "+id.Short()+" from Raft", func(r *raft.Raft) raft.Future {
		return r.RemoveServer(raft.ServerID(id), 0, enqueueTimeout)
	})
}

// Transfer transfers leadership to another voter.
func (n *Node) Transfer(ctx context.Context) error {
	return n.change(ctx, "transfer leadership", (*raft.Raft).LeadershipTransfer)
}

// DropRevoked closes connections to managers whose certificates are no longer valid. Call it when
// the cluster state changes.
func (n *Node) DropRevoked() {
	if s := n.stream.Load(); s != nil {
		s.drop(func(peer pki.Subject) bool { return !n.Credentials.Manager(peer) })
	}
}
