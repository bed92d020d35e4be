//go:build linux

package daemon

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/overlay"
)

// rollbackCheckTimeout is how long a cluster's only manager waits for other nodes' revisions at
// startup.
const rollbackCheckTimeout = time.Second

// recoverFromRollback checks whether this node is the only manager and other nodes have later
// revisions than it does, which means that its disk was rolled back. If so, it starts a new epoch
// from their state and returns the open manager. Otherwise it returns nil.
func (m *member) recoverFromRollback() *cluster.Manager {
	state, self := m.state(), m.nodeID()
	if state == nil || len(state.Nodes) == 1 {
		return nil
	}
	if managers := state.Managers(); len(managers) != 1 || managers[0].ID != self {
		return nil // other managers have the current log
	}

	client := m.newNodeClient()
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), rollbackCheckTimeout)
	defer cancel()
	states := cluster.CollectState(ctx, client, state, state.Revision)
	anyAhead := false
	for _, other := range states {
		anyAhead = anyAhead || other.Revision > state.Revision
	}
	if !anyAhead {
		return nil
	}
	states[self] = overlay.Held{Revision: state.Revision}

	manager, err := m.role.open()
	if err != nil {
		return nil // the role retries and logs the error
	}
	input := cluster.RecoveryInput{Self: self, Now: time.Now().Unix(), Held: states, RolledBack: true}
	report, err := manager.Recover(input, netip.AddrPortFrom(m.addrs.Advertise, m.core.cfg.ControlPort))
	if err != nil {
		if !errors.Is(err, cluster.ErrCurrent) {
			m.log.Error("failed to recover state from other nodes after this manager's disk was rolled back",
				"err", err)
		}
		_ = manager.Close()
		return nil
	}

	m.log.Warn("this manager's disk was rolled back; recovered newer state from other nodes",
		"epoch", report.Epoch, "learned", report.Learned, "unreachable", report.Silent,
		"lost", report.Lost, "updated", report.Updated, "reverted", report.Reverted)
	return manager
}

// watchRollback starts a new epoch when the only manager meets nodes whose state is ahead of its
// own. This happens if its disk was rolled back while they were all offline.
func (d *Daemon) watchRollback(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.membership.rolledBack:
		}

		end, err := d.membership.beginChange()
		if err != nil {
			continue // watchEpoch signals again
		}
		if m := d.membership.current(); m != nil {
			m.recoverFromFork(ctx)
		}
		end()
	}
}

// recoverFromFork recovers from the other nodes' complete state, because the revision at which the
// histories diverged is unknown.
func (m *member) recoverFromFork(ctx context.Context) {
	if manager := m.role.running(); manager == nil || !manager.WasRolledBack() {
		return
	}
	m.log.Warn("this manager's disk was rolled back and its history has diverged; recovering state from other nodes")

	input := cluster.RecoveryInput{Self: m.nodeID(), Now: time.Now().Unix(), Forked: true}
	var err error
	input.Held, err = m.collectState(ctx, 0)
	if err == nil {
		_, err = m.membership.forceNewCluster(ctx, m, input)
	}
	if err != nil && ctx.Err() == nil {
		m.log.Error("failed to recover state from other nodes", "err", err)
	}
}

// nodesAhead returns the names of the nodes whose cluster state is ahead of the managers'. It
// returns nil if no manager runs on this node.
func (m *member) nodesAhead() (names []string) {
	if manager := m.role.running(); manager != nil {
		for _, id := range manager.Ahead() {
			names = append(names, m.state().NodeName(id))
		}
	}
	slices.Sort(names)
	return names
}
