package raftnode

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/internal/failpoint"
)

// State is the replicated state machine. Apply and Restore are never called concurrently.
type State interface {
	// Apply executes a committed command and returns the result for its proposer. An error means
	// that this build cannot apply the command. The node then stops, because skipping the command
	// would make it diverge.
	Apply(index uint64, command []byte) (result any, err error)
	// Snapshot captures the state and returns a function that writes it, concurrently with later
	// calls to Apply.
	Snapshot() (SnapshotWriter, error)
	// Restore replaces the state with a snapshot.
	Restore(io.Reader) error
}

// fsm adapts a State to raft.FSM.
type fsm struct {
	state         State
	applied       atomic.Uint64 // the last command since Restore, or 0
	replaying     atomic.Bool   // the library is behind the state; see resume
	appliedSignal *signal       // after each Apply and Restore

	once     sync.Once
	failed   chan struct{} // closed on a fatal error
	err      error         // valid once failed is closed
	rejected []byte        // the command that caused err, if one did; valid like err
}

func newFSM(s State, appliedSignal *signal) *fsm {
	return &fsm{state: s, appliedSignal: appliedSignal, failed: make(chan struct{})}
}

func (f *fsm) fail(err error) { f.failOn(nil, err) }

// failOn records a fatal error and the command that caused it.
func (f *fsm) failOn(command []byte, err error) {
	f.once.Do(func() {
		f.rejected, f.err = command, err
		close(f.failed)
	})
}

func (f *fsm) hasFailed() bool {
	select {
	case <-f.failed:
		return true
	default:
		return false
	}
}

// hasFailedOn reports whether the command caused the fatal error.
func (f *fsm) hasFailedOn(command []byte) bool {
	return f.hasFailed() && f.rejected != nil && bytes.Equal(f.rejected, command)
}

// applyFailure is the result of Apply after a fatal error.
type applyFailure struct{ err error }

func (f *fsm) Apply(entry *raft.Log) any {
	if f.hasFailed() {
		return applyFailure{f.err}
	}

	applied := f.applied.Load()
	f.replaying.Store(entry.Index < applied)
	if entry.Index <= applied {
		return nil
	}

	result, err := f.apply(entry)
	if err != nil {
		f.failOn(entry.Data, err)
		return applyFailure{err}
	}

	f.applied.Store(entry.Index)
	f.appliedSignal.broadcast()
	return result
}

func (f *fsm) apply(entry *raft.Log) (any, error) {
	if err := failpoint.At("write/apply"); err != nil {
		return nil, err
	}
	result, err := f.state.Apply(entry.Index, entry.Data)
	if err != nil {
		return nil, err
	}
	return result, failpoint.At("write/applied")
}

func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if f.hasFailed() {
		return nil, f.err
	}
	if f.replaying.Load() { // the snapshot would get the index of an earlier state
		return nil, raft.ErrNothingNewToSnapshot
	}
	if err := failpoint.At("snapshot/take"); err != nil {
		return nil, err
	}
	write, err := f.state.Snapshot()
	return snapshot(write), err
}

func (f *fsm) Restore(r io.ReadCloser) error {
	defer r.Close()
	if err := f.state.Restore(r); err != nil {
		f.fail(err)
		return err
	}
	f.applied.Store(0)
	f.replaying.Store(false)
	f.appliedSignal.broadcast()
	return nil
}

// resume prepares for a new instance, which replays the log from the newest snapshot. The state is in
// use and must not move backwards, so Apply skips the commands that it has. resume reports whether it
// also has the snapshot, which the last instance may have stored without restoring it.
func (f *fsm) resume(snaps raft.SnapshotStore) (hasSnapshot bool) {
	f.replaying.Store(true)
	list, err := snaps.List()
	return err == nil && len(list) > 0 && list[0].Index <= f.applied.Load()
}

// SnapshotWriter writes a captured state.
type SnapshotWriter func(io.Writer) error

// snapshot adapts a SnapshotWriter to raft.FSMSnapshot.
type snapshot SnapshotWriter

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := s(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	if err := failpoint.At("snapshot/written"); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return err
	}
	return failpoint.At("snapshot/kept")
}

func (s snapshot) Release() {}

// signal wakes all goroutines that are waiting for a change.
type signal struct {
	mu sync.Mutex
	ch chan struct{}
}

func newSignal() *signal { return &signal{ch: make(chan struct{})} }

// wait returns a channel that the next broadcast closes.
func (s *signal) wait() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ch
}

func (s *signal) broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.ch)
	s.ch = make(chan struct{})
}
