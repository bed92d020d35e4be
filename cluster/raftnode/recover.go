package raftnode

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/internal/failpoint"
)

// Recover makes this node the only manager of what its log and snapshots say, for good. It is for a
// node that was opened and does not run yet. alone is called when the State is as the log leads to:
// it changes that for a cluster of one, and returns the index at which the log goes on, which is
// higher than any that another manager has given away. A crash leaves the node as it was, or
// recovered.
func (n *Node) Recover(control netip.AddrPort, alone func() (index uint64, err error)) error {
	return n.recover(n.fsm, serverAddress(n.Self, control.String()), alone)
}

var errReplayed = errors.New("replayed")

// Replay has a fresh State do all that the log and snapshots here say, committed or not. The node
// may run: it changes nothing.
func (n *Node) Replay(s State) error {
	f := newFSM(s, newSignal())
	err := n.recover(f, "nowhere", func() (uint64, error) { return 0, errReplayed })
	switch {
	case f.broken():
		return f.err
	case errors.Is(err, errReplayed):
		return nil
	}
	return err
}

func (n *Node) recover(f *fsm, at raft.ServerAddress, alone func() (uint64, error)) error {
	one := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(n.Self), Address: at}}}
	r := &recovery{FSM: f, SnapshotStore: n.snaps, alone: alone}
	_, nowhere := raft.NewInmemTransport("")
	logs := n.store.store // a failed write is simply an error here
	err := raft.RecoverCluster(n.library(), r, logs, logs, r, nowhere, one)
	if r.err != nil { // the library tells its text alone
		return r.err
	}
	if err != nil {
		return fmt.Errorf("read the managers' log to go on alone: %w", err)
	}
	return nil
}

// recovery stands between the library and what it recovers: the snapshot that it ends with is of
// the changed state, at the index where that begins.
type recovery struct {
	raft.FSM
	raft.SnapshotStore
	alone func() (uint64, error)
	index uint64
	err   error // of alone
}

func (r *recovery) Snapshot() (raft.FSMSnapshot, error) {
	if r.index, r.err = r.alone(); r.err != nil {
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
