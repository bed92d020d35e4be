package raftnode

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/internal/failpoint"
)

// Recover permanently makes this node the only manager, based on its log and snapshots. Call it
// between Open and Run.
//
// rewrite is called once the whole log has been applied. It adapts the State to a single-manager
// cluster and returns the index at which the log continues, which must be higher than any that
// another manager has used. A crash leaves the node either unchanged or fully recovered.
func (n *Node) Recover(control netip.AddrPort, rewrite func() (index uint64, err error)) error {
	return n.recover(n.fsm, serverAddress(n.Self, control.String()), rewrite)
}

// errReplayed aborts a recovery after the log has been applied, before anything is written.
var errReplayed = errors.New("replayed")

// Replay applies the snapshots and the whole log, committed or not, to a new State. It changes
// nothing and may be called while the node is running.
func (n *Node) Replay(s State) error {
	replayed := newFSM(s, newSignal())
	err := n.recover(replayed, "nowhere", func() (uint64, error) { return 0, errReplayed })
	if replayed.hasFailed() {
		return replayed.err
	}
	if errors.Is(err, errReplayed) {
		return nil
	}
	return err
}

func (n *Node) recover(machine *fsm, at raft.ServerAddress, rewrite func() (uint64, error)) error {
	onlySelf := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(n.Self), Address: at}}}
	rec := &recovery{FSM: machine, SnapshotStore: n.snaps, rewrite: rewrite}
	_, noTransport := raft.NewInmemTransport("")
	logs := n.store.store // bypass guardedStore: a failed write is an ordinary error here

	err := raft.RecoverCluster(n.raftConfig(n.Timing), rec, logs, logs, rec, noTransport, onlySelf)
	if rec.err != nil { // the library does not wrap errors
		return rec.err
	}
	if err != nil {
		return fmt.Errorf("failed to replay Raft log for recovery: %w", err)
	}
	return nil
}

// recovery intercepts the library's final snapshot, so that it holds the recovered state at the new
// index.
type recovery struct {
	raft.FSM
	raft.SnapshotStore
	rewrite func() (uint64, error)
	index   uint64
	err     error // from rewrite
}

func (r *recovery) Snapshot() (raft.FSMSnapshot, error) {
	if r.index, r.err = r.rewrite(); r.err != nil {
		return nil, r.err
	}
	if r.err = failpoint.At("recover/alone"); r.err != nil {
		return nil, r.err
	}
	return r.FSM.Snapshot()
}

func (r *recovery) Create(
	version raft.SnapshotVersion, _, term uint64, c raft.Configuration, _ uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	return r.SnapshotStore.Create(version, r.index, term, c, r.index, t)
}
