package state

import (
	"errors"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// RecoveryInput is the input for recovering a cluster with a single manager.
type RecoveryInput struct {
	Self overlay.NodeID
	// Held is the cached state of each reachable node, including this one.
	Held map[overlay.NodeID]overlay.Held
	Now  int64 // Unix seconds
	// RolledBack means that this manager's disk may have been restored from an old snapshot. If no
	// node is ahead of it, Recover changes nothing and returns ErrCurrent.
	RolledBack bool
	// Forked means that this manager was rolled back and has written since. Its new leases are kept
	// alongside those of the other nodes, and objects that it has removed are not restored.
	Forked bool
}

// ErrCurrent is returned if no node holds state that this manager lacks.
var ErrCurrent = errors.New("no node has newer state than this manager")

// Recover starts a new epoch with this node as the only manager. It merges newer state that other
// nodes hold, removes unreachable managers and demotes the reachable ones.
//
// It is not a command: the Raft log restarts at the resulting View().Revision. On error, the state
// is unchanged.
func (s *State) Recover(input RecoveryInput) (overlay.Recovery, error) {
	file := s.Snapshot().file
	if file.Cluster == "" {
		return overlay.Recovery{}, overlay.Errorf(overlay.NotMember,
			"this manager has no cluster state yet; recover another manager")
	}

	newest := file.Applied
	for _, report := range input.Held {
		newest = max(newest, report.Revision)
	}
	if input.RolledBack && newest == file.Applied {
		return overlay.Recovery{}, ErrCurrent
	}

	base, edited, ahead := s.divergence(input)
	file.startEpoch(s.lastCommonIndex(input.Forked), newest)

	m := &merger{
		snapshotFile: &file,
		Recovery:     overlay.Recovery{Epoch: overlay.EpochOf(file.Applied)},
		now:          input.Now,
		forked:       input.Forked,
		unattended:   input.RolledBack || input.Forked,
		base:         base,
		edited:       edited,
		journaled:    s.journaledRows(),
	}
	reports := m.resigned(input.Held)
	m.examineReports(reports, ahead)
	t, err := m.merge(reports)
	if err != nil {
		return overlay.Recovery{}, fmt.Errorf("failed to merge the state of other nodes: %w", err)
	}
	if err := m.makeSoleManager(t, input); err != nil {
		return overlay.Recovery{}, err
	}

	t.changes = nil
	t.renewCheckpoint()
	t.digest = t.nextDigest()
	s.replaceTables(t)
	return m.Recovery, nil
}

// startEpoch ends the snapshot's epoch at the log index end, and starts a new history in the epoch
// after that of the revision newest.
func (f *snapshotFile) startEpoch(end, newest uint64) {
	if f.Level >= digestLevel {
		f.Ends = clonedWith(f.Ends, overlay.EpochOf(f.Applied), end)
	}
	f.Applied = overlay.NextEpoch(newest)
	f.Revision = f.Applied
	f.Digest = ""
}

// lastCommonIndex returns the last log index that other nodes may share with this state.
func (s *State) lastCommonIndex(forked bool) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if forked {
		return s.journal.watermark
	}
	return s.tables.applied
}

// journaledRows returns all rows that appear in the journal.
func (s *State) journaledRows() map[rowKey]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys, _ := s.journal.since(s.journal.watermark)
	return keys
}

// makeSoleManager leaves this node as the only manager.
func (m *merger) makeSoleManager(t *tables, input RecoveryInput) error {
	if slices.Contains(m.removedNodes, input.Self) || t.nodes.rows[input.Self].ID == "" {
		return overlay.Errorf(overlay.Denied,
			"this node was removed from the cluster; recover another manager, then run `heddle leave --force` here, and join again")
	}
	if err := m.run(t, SetRole{Node: input.Self, Role: overlay.Manager}); err != nil {
		return err
	}

	for _, n := range sortedValues(t.nodes.share()) {
		if n.ID == input.Self {
			continue
		}
		if err := m.settleMembership(t, n, input); err != nil {
			return err
		}
	}

	slices.Sort(m.Removed)
	slices.Sort(m.Demoted)
	slices.Sort(m.Silent)
	return nil
}

// settleMembership decides what becomes of another node. A reachable manager is demoted. An
// unreachable one is removed, because nothing else could stop it from leading a cluster of its own.
func (m *merger) settleMembership(t *tables, n overlay.Node, input RecoveryInput) error {
	_, reachable := input.Held[n.ID]
	remove := RemoveNode{Node: n.ID, Force: true, Now: input.Now}

	switch {
	case slices.Contains(m.removedNodes, n.ID):
		return m.run(t, remove)
	case n.Role == overlay.Manager && reachable:
		m.Demoted = append(m.Demoted, n.Name)
		return m.run(t, SetRole{Node: n.ID, Role: overlay.Worker})
	case n.Role == overlay.Manager:
		m.Removed = append(m.Removed, n.Name)
		return m.run(t, remove)
	case !reachable:
		m.Silent = append(m.Silent, n.Name)
	}
	return nil
}

// run applies a command as part of the recovery.
func (m *merger) run(t *tables, c Command) error {
	_, err := c.apply(t, m.Applied)
	return err
}
