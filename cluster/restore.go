package cluster

import (
	"bytes"
	"context"
	"math"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// Backup returns a snapshot of this manager's state, which is current on the leader.
func (m *Manager) Backup(context.Context) (overlay.Backup, error) {
	var buf bytes.Buffer
	err := m.state.Snapshot().Write(&buf)
	return overlay.Backup{State: buf.Bytes()}, err
}

// BackupLocal returns a snapshot of this manager's whole log, including entries that may be
// uncommitted. It needs no leader.
func (m *Manager) BackupLocal() (overlay.Backup, error) {
	s := state.New()
	if err := m.raft.Replay(stateMachine{s}); err != nil {
		return overlay.Backup{}, err
	}

	var buf bytes.Buffer
	err := s.Snapshot().Write(&buf)
	age := time.Duration(m.Heartbeat().Age) * time.Millisecond
	return overlay.Backup{State: buf.Bytes(), Alone: true, Age: age}, err
}

// NewNode is a joining node's description of itself.
type NewNode = state.NewNode

// ParsedBackup is a cluster loaded from a backup. It contains the cluster's secrets.
type ParsedBackup struct {
	snapshot []byte
	*state.View
	clusterState *overlay.ClusterState // as a manager sees it
}

// ParseBackup parses the State field of a Backup.
func ParseBackup(snapshot []byte) (*ParsedBackup, error) {
	s := state.New()
	if err := s.Restore(bytes.NewReader(snapshot)); err != nil {
		return nil, err
	}

	v := s.View()
	if !v.Ready() {
		return nil, overlay.Errorf(overlay.Invalid, "the backup contains no cluster")
	}
	return &ParsedBackup{snapshot: snapshot, View: v, clusterState: s.StateFor(v.Managers()[0].ID)}, nil
}

// ClusterState returns the cluster state in the backup.
func (b *ParsedBackup) ClusterState() *overlay.ClusterState { return b.clusterState }

// MaxRevision is higher than every revision. It is for a manager whose first revision is not known
// yet.
const MaxRevision uint64 = math.MaxUint64

// Manager returns id with a manager certificate issued at the given revision.
func (b *ParsedBackup) Manager(id pki.Identity, revision uint64, now time.Time) (pki.Identity, error) {
	ca, err := pki.LoadCA(b.CA, b.CAKey)
	if err != nil {
		return id, err
	}

	subject := pki.Subject{Place: b.Place, Node: id.Node, Role: overlay.Manager, Revision: revision}
	cert, err := ca.Sign(subject, id.Public(), now)
	if err != nil {
		return id, err
	}
	return id.Joined(b.Place, cert, b.CA, b.Former...)
}

// PlanRestore is a dry run of Restore. It also returns the first revision of the new epoch.
func (b *ParsedBackup) PlanRestore(
	self NewNode, input RecoveryInput,
) (recovery overlay.Recovery, revision uint64, err error) {
	s := state.New()
	recovery, err = b.restore(s, self, input)
	return recovery, s.View().Revision, err
}

// restore loads the backup into s, and recovers it with self as the only manager.
func (b *ParsedBackup) restore(s *state.State, self NewNode, input RecoveryInput) (overlay.Recovery, error) {
	if err := s.Restore(bytes.NewReader(b.snapshot)); err != nil {
		return overlay.Recovery{}, err
	}
	if err := s.Admit(self, input); err != nil {
		return overlay.Recovery{}, err
	}
	return s.Recover(input)
}

// Restore starts a new epoch of a saved cluster with this node, which has no log, as the only
// manager. Call it between Open and Run, and close the manager if it fails.
func (m *Manager) Restore(backup *ParsedBackup, self NewNode, input RecoveryInput) (overlay.Recovery, error) {
	if err := m.raft.Bootstrap(self.Control); err != nil {
		return overlay.Recovery{}, err
	}

	var recovery overlay.Recovery
	err := m.raft.Recover(self.Control, func() (revision uint64, err error) {
		recovery, err = backup.restore(m.state, self, input)
		return m.state.View().Revision, err
	})
	return recovery, err
}
