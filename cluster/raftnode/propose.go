package raftnode

import (
	"context"
	"errors"
	"reflect"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
)

var errStarting = overlay.Errorf(overlay.Unavailable,
	"the manager on this node is starting or stopping: %w", ErrNotLeader)

// running returns the current instance, or errStarting if there is none.
func (n *Node) running() (*instance, error) {
	r := n.raft.Load()
	if r == nil {
		return nil, errStarting
	}
	select {
	case <-r.stopped:
		return nil, errStarting
	default:
		return r, nil
	}
}

// await waits for one of r's futures, or until ctx is done.
func (n *Node) await(ctx context.Context, r *instance, future raft.Future) error {
	failOnShutdown(future, r.stopped)
	done := make(chan error, 1)
	go func() { done <- future.Error() }() // returns at the latest when its instance stops

	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-n.store.failed:
		return raft.ErrRaftShutdown
	}
}

// failOnShutdown makes a future fail when its instance stops. Futures that are still queued at shutdown
// never complete, and would keep the whole Raft instance in memory. The library has a field for
// this but sets it on only some futures.
func failOnShutdown(future raft.Future, stopped chan struct{}) {
	v := reflect.ValueOf(future)
	if v.Kind() != reflect.Pointer {
		return
	}
	if field := v.Elem().FieldByName("ShutdownCh"); field.IsValid() && field.IsNil() {
		field.Set(reflect.ValueOf(stopped))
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
	future := r.Apply(command, enqueueTimeout)
	if err := n.await(ctx, r, future); err != nil {
		if n.fsm.hasFailedOn(command) { // the shutdown that this causes can overtake the response
			return nil, applyError(n.fsm.err)
		}
		return nil, proposeError(err)
	}
	n.Times.Commits.Add(time.Since(begun))
	if err := failpoint.At("write/committed"); err != nil {
		return nil, proposeError(err)
	}

	if failure, ok := future.Response().(applyFailure); ok {
		return nil, applyError(failure.err)
	}
	return future.Response(), nil
}

func applyError(err error) error {
	return overlay.Errorf(overlay.Internal, "failed to apply the Raft log: %w", err)
}

// proposeError translates an error of the library into ErrNotLeader or ErrUnknown.
func proposeError(err error) error {
	notApplied := errors.Is(err, raft.ErrNotLeader) ||
		errors.Is(err, raft.ErrLeadershipTransferInProgress) ||
		errors.Is(err, raft.ErrEnqueueTimeout)
	if notApplied {
		return overlay.Errorf(overlay.Unavailable,
			"the change was not applied (%v); try again: %w", err, ErrNotLeader)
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
		changed := n.leaderChanged.wait()
		if r.State() != raft.Leader {
			return overlay.Errorf(overlay.Unavailable, "%w", ErrNotLeader)
		}

		// This leader has applied every write that it acknowledged, and those of earlier leaders
		// once it is ready. The term must therefore be the same before and after the check.
		term := r.CurrentTerm()
		if n.readyTerm.Load() != term {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return overlay.Errorf(overlay.Unavailable,
					"this manager was just elected and is not ready: %w", ErrNotLeader)
			}
		}

		if err := n.await(ctx, r, r.VerifyLeader()); err != nil {
			return overlay.Errorf(overlay.Unavailable, "failed to confirm leadership (%v): %w", err, ErrNotLeader)
		}
		servers := r.GetConfiguration().Configuration().Servers
		if n.acks.confirm(read, raft.ServerID(n.Self), servers) && r.CurrentTerm() == term {
			return nil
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
	return err == nil && r.State() == raft.Leader && n.readyTerm.Load() == r.CurrentTerm()
}

// LeaderChanged returns a channel that is closed when Leader or IsLeader may have changed.
func (n *Node) LeaderChanged() <-chan struct{} { return n.leaderChanged.wait() }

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
	// ElectionTimeout is the one in use.
	ElectionTimeout time.Duration
}

// Stats returns the node's status without blocking.
func (n *Node) Stats() Stats {
	r, err := n.running()
	if err != nil {
		return Stats{Contact: -1}
	}

	stats := Stats{
		Leader:  n.Leader(),
		Term:    r.CurrentTerm(),
		Commit:  r.CommitIndex(),
		Last:    r.LastIndex(),
		Contact: -1,

		ElectionTimeout: r.timing.Election,
	}
	lastContact := r.LastContact()
	if r.State() == raft.Leader {
		stats.Contact = 0
	} else if !lastContact.IsZero() {
		stats.Contact = time.Since(lastContact)
	}
	return stats
}

// DropRevoked closes connections to managers whose certificates are no longer valid. Call it when
// the cluster state changes.
func (n *Node) DropRevoked() {
	if s := n.stream.Load(); s != nil {
		s.drop(func(peer pki.Subject) bool { return !n.Credentials.Manager(peer) })
	}
}
