//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// quorumTimeout is how long Recover looks for a leader. If one is elected later, Recover still
// notices, because a majority of the managers responds to its queries.
const quorumTimeout = 2 * time.Second

// Recover forces a new single-manager cluster after the other managers were permanently lost. It
// merges the local manager's state with that of all reachable nodes, and leaves the kernel state in
// place.
func (ms *membership) Recover(
	ctx context.Context, r overlay.RecoverRequest,
) (reply overlay.Recovery, err error) {
	end, err := ms.beginChange()
	if err != nil {
		return reply, err
	}
	defer end()
	defer func() {
		if err == nil && !r.Try {
			ms.auditRecovery(ctx, "recover")
		}
	}()

	m, err := ms.joined()
	if err != nil {
		return reply, err
	}
	manager := m.role.running()
	if row, isMember := m.self(); !isMember || row.Role != overlay.Manager {
		return reply, overlay.Errorf(overlay.Denied,
			"cannot recover on a worker, which has no Raft log; run `heddle recover` on a manager")
	}
	if manager == nil {
		return reply, overlay.Errorf(overlay.Unavailable,
			"the manager on this node is not running (%v); run `heddle recover` on another manager",
			m.role.problem())
	}
	if err := m.checkNoQuorum(ctx); err != nil {
		return reply, err
	}

	httpjson.Waiting(ctx, "the other nodes")
	input := cluster.RecoveryInput{Self: m.nodeID(), Now: time.Now().Unix()}
	since, err := manager.LoggedRevision()
	if err != nil {
		return reply, err
	}
	if input.Held, err = m.collectState(ctx, since); err != nil {
		return reply, err
	}
	if err := m.checkNoMajority(input); err != nil {
		return reply, err
	}

	if r.Try {
		return manager.PlanRecovery(input)
	}
	return ms.forceNewCluster(ctx, m, input)
}

// checkNoQuorum returns an error if the managers have a quorum, or if the check fails.
func (m *member) checkNoQuorum(ctx context.Context) error {
	httpjson.Waiting(ctx, "the other managers")
	ctx, cancel := context.WithTimeout(ctx, m.latency().Extend(quorumTimeout, rpc.RequestTrips))
	defer cancel()

	_, err := calls.Client{Send: m.client.Do}.Nodes(ctx)
	if overlay.KindOf(err) == overlay.Unavailable {
		return nil
	}
	if err != nil {
		return err
	}
	return overlay.Errorf(overlay.InUse,
		"the managers have a quorum, so recovery is not needed; remove a lost manager with `heddle node rm`")
}

// collectState returns the state after revision since from all reachable nodes, including this one.
func (m *member) collectState(ctx context.Context, since uint64) (map[overlay.NodeID]overlay.Held, error) {
	client := m.newNodeClient()
	defer client.Close()

	states := cluster.CollectState(ctx, client, m.state(), since)
	own, err := m.nodeService().Held(ctx, since)
	states[client.Self()] = own
	return states, err
}

// checkNoMajority returns an error if a majority of the managers is running, because they can still
// regain quorum.
func (m *member) checkNoMajority(input cluster.RecoveryInput) error {
	var running []string
	managers := m.state().Managers()
	for _, n := range managers {
		if input.Held[n.ID].Manager {
			running = append(running, n.Name)
		}
	}
	if len(managers) == 1 || 2*len(running) <= len(managers) {
		return nil
	}

	slices.Sort(running)
	return overlay.Errorf(overlay.InUse,
		"managers %s are running, a majority of %d, and will regain quorum once they can reach each other; run `heddle doctor` on them to find the cause",
		overlay.Several(running), len(managers))
}

// forceNewCluster makes this node the only manager, in a new epoch.
func (ms *membership) forceNewCluster(
	ctx context.Context, m *member, input cluster.RecoveryInput,
) (overlay.Recovery, error) {
	begin := func(r *role) (*cluster.Manager, overlay.Recovery, error) {
		manager, err := r.open()
		if err != nil {
			return manager, overlay.Recovery{}, err
		}
		control := netip.AddrPortFrom(m.addrs.Advertise, ms.core.cfg.ControlPort)
		report, err := manager.Recover(input, control)
		return manager, report, err
	}
	return m.restartAsSoleManager(ctx, m.cred.Identity(), begin)
}

// restartAsSoleManager rebuilds the member, as at daemon startup, with this node as the only
// manager. begin opens the manager and returns a report of the recovery.
func (m *member) restartAsSoleManager(
	ctx context.Context, id pki.Identity,
	begin func(*role) (*cluster.Manager, overlay.Recovery, error),
) (overlay.Recovery, error) {
	ms := m.membership
	next, err := m.rebuild(id)
	if err != nil {
		ms.core.fail("recover", err)
		return overlay.Recovery{}, err
	}

	manager, report, err := begin(next.role)
	if err == nil {
		err = failpoint.At("recover/recovered")
	}
	if err != nil && manager != nil {
		_ = manager.Close()
		manager = nil
	}
	next.serveControl(manager) // with nil, after a failure, the previous manager is reopened
	ms.activate(next)
	if err != nil {
		return report, err
	}

	ms.core.log.Warn("recovered as a single-manager cluster",
		"epoch", report.Epoch, "removed", report.Removed, "demoted", report.Demoted, "learned", report.Learned,
		"lost", report.Lost, "updated", report.Updated, "reverted", report.Reverted)
	if err := failpoint.At("recover/answer"); err != nil {
		return report, err
	}

	httpjson.Waiting(ctx, "this manager to become the leader")
	ctx, cancel := context.WithTimeout(ctx, leadershipTimeout)
	defer cancel()
	return report, manager.AwaitLeadership(ctx)
}

// rebuild stops m, and builds its successor from the saved state without starting it.
func (m *member) rebuild(id pki.Identity) (*member, error) {
	m.stop()
	if err := failpoint.At("recover/stopped"); err != nil {
		return nil, err
	}

	next, err := m.membership.openMember(id, m.addrs, nil)
	if err != nil {
		return nil, err
	}
	return next, next.build(nil)
}
