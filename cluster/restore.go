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
	var b bytes.Buffer
	err := m.state.Snapshot().Write(&b)
	return overlay.Backup{State: b.Bytes()}, err
}

// BackupLocal returns a snapshot of this manager's whole log, including entries that may be
// uncommitted. It needs no leader.
func (m *Manager) BackupLocal() (overlay.Backup, error) {
	s := state.New()
	if err := m.raft.Replay(machine{s}); err != nil {
		return overlay.Backup{}, err
	}
	var b bytes.Buffer
	err := s.Snapshot().Write(&b)
	age := time.Duration(m.Heartbeat().Age) * time.Millisecond
	return overlay.Backup{State: b.Bytes(), Alone: true, Age: age}, err
}

// NewNode is a joining node's description of itself.
type NewNode = state.NewNode

// ParsedBackup is a cluster loaded from a backup. It contains the cluster's secrets.
type ParsedBackup struct {
	state []byte
	*state.View
	clusterState *overlay.ClusterState // as a manager sees it
}

// ParseBackup parses the State field of a Backup.
func ParseBackup(b []byte) (*ParsedBackup, error) {
	s := state.New()
	if err := s.Restore(bytes.NewReader(b)); err != nil {
		return nil, err
	}
	v := s.View()
	if !v.Ready() {
		return nil, overlay.Errorf(overlay.Invalid, "the backup contains no cluster")
	}
	return &ParsedBackup{b, v, s.StateFor(v.Managers()[0].ID)}, nil
}

// ClusterState returns the cluster state in the backup.
func (s *ParsedBackup) ClusterState() *overlay.ClusterState { return s.clusterState }

// MaxRevision is higher than every revision. It is for a manager whose first revision is not known
// yet.
const MaxRevision uint64 = math.MaxUint64

// Manager returns id with a manager certificate issued at the given revision.
func (s *ParsedBackup) Manager(id pki.Identity, revision uint64, now time.Time) (pki.Identity, error) {
	ca, err := pki.LoadCA(s.CA, s.CAKey)
	if err != nil {
		return id, err
	}
	cert, err := ca.Sign(pki.Subject{
		Place: s.Place, Node: id.Node, Role: overlay.Manager, Revision: revision,
	}, id.Public(), now)
	if err != nil {
		return id, err
	}
	return id.Joined(s.Place, cert, s.CA, s.Former...)
}

// Try is a dry run of Restore. It also returns the first revision of the new epoch.
func (s *ParsedBackup) Try(n NewNode, a RecoveryInput) (r overlay.Recovery, revision uint64, err error) {
	return s.restore(state.New(), n, a)
}

func (s *ParsedBackup) restore(
	to *state.State, n NewNode, a RecoveryInput,
) (r overlay.Recovery, revision uint64, err error) {
	if err = to.Restore(bytes.NewReader(s.state)); err == nil {
		err = to.Admit(n, a)
	}
	if err == nil {
		r, err = to.Recover(a)
	}
	return r, to.View().Revision, err
}

// Restore starts a new epoch of a saved cluster with this node, which has no log, as the only
// manager. Call it between Open and Run, and close the manager if it fails.
func (m *Manager) Restore(s *ParsedBackup, n NewNode, a RecoveryInput) (r overlay.Recovery, err error) {
	if err := m.raft.Bootstrap(n.Control); err != nil {
		return r, err
	}
	err = m.raft.Recover(n.Control, func() (revision uint64, err error) {
		r, revision, err = s.restore(m.state, n, a)
		return revision, err
	})
	return r, err
}
