//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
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
	if row, member := m.self(); !member || row.Role != overlay.Manager {
		return reply, overlay.Errorf(overlay.Denied,
			"cannot recover on a worker, which has no Raft log; run `heddle recover` on a manager")
	}
	if manager == nil {
		return reply, overlay.Errorf(overlay.Unavailable,
			"the manager on this node is not running (%v); run `heddle recover` on another manager", m.role.problem())
	}
	httpjson.Waiting(ctx, "the other managers")
	quorum, cancel := context.WithTimeout(ctx, quorumTimeout)
	_, err = calls.Client{Send: m.client.Do}.Nodes(quorum)
	cancel()
	if overlay.KindOf(err) != overlay.Unavailable {
		return reply, errHasQuorum(err)
	}
	httpjson.Waiting(ctx, "the other nodes")
	input := cluster.RecoveryInput{Self: m.cred.Identity().Node, Now: time.Now().Unix()}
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

// errHasQuorum returns the error for recovering a cluster that has a quorum, or err if the check
// failed.
func errHasQuorum(err error) error {
	if err != nil {
		return err
	}
	return overlay.Errorf(overlay.InUse, "the managers have a quorum, so recovery is not needed; remove a lost manager with `heddle node rm`")
}

// collectState returns the state after revision since from all reachable nodes, including this one.
func (m *member) collectState(
	ctx context.Context, since uint64,
) (map[overlay.NodeID]overlay.Held, error) {
	all := m.newNodeClient()
	defer all.Close()
	held := cluster.CollectState(ctx, all, m.state(), since)
	own, err := nodeService{m: m}.Held(ctx, since)
	held[all.Self()] = own
	return held, err
}

// controlAddr returns a node's control address, preferring its gossiped record.
func (m *member) controlAddr(id overlay.NodeID) (netip.AddrPort, bool) {
	if at, ok := m.gossipedControlAddr(id); ok {
		return at, true
	}
	row, known := m.state().Nodes[id]
	return row.Control, known
}

// checkNoMajority returns an error if a majority of the managers is running, because they can still
// regain quorum.
func (m *member) checkNoMajority(a cluster.RecoveryInput) error {
	var up []string
	all := m.state().Managers()
	for _, n := range all {
		if a.Held[n.ID].Manager {
			up = append(up, n.Name)
		}
	}
	if len(all) == 1 || 2*len(up) <= len(all) {
		return nil
	}
	slices.Sort(up)
	return overlay.Errorf(overlay.InUse, "managers %s are running, a majority of %d, and will regain quorum once they can reach each other; run `heddle doctor` on them to find the cause",
		overlay.Several(up), len(all))
}

// forceNewCluster makes this node the only manager, in a new epoch.
func (ms *membership) forceNewCluster(
	ctx context.Context, m *member, a cluster.RecoveryInput,
) (overlay.Recovery, error) {
	return m.restartAsSoleManager(ctx, m.cred.Identity(),
		func(r *role) (manager *cluster.Manager, report overlay.Recovery, err error) {
			if manager, err = r.open(); err == nil {
				at := netip.AddrPortFrom(m.addrs.Advertise, ms.core.cfg.ControlPort)
				report, err = manager.Recover(a, at)
			}
			return manager, report, err
		})
}

// restartAsSoleManager rebuilds the member, as at daemon startup, with this node as the only
// manager. begin opens the manager and returns a report of the recovery.
func (m *member) restartAsSoleManager(
	ctx context.Context, id pki.Identity,
	begin func(*role) (*cluster.Manager, overlay.Recovery, error),
) (r overlay.Recovery, err error) {
	ms := m.membership
	m.stop()
	if err := failpoint.At("recover/stopped"); err != nil {
		ms.core.fail("recover", err)
		return r, err
	}
	next, err := ms.openMember(id, m.addrs, nil)
	if err == nil {
		err = next.build(nil)
	}
	if err != nil {
		ms.core.fail("recover", err)
		return r, err
	}
	manager, r, err := begin(next.role)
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
		return r, err
	}
	ms.core.log.Warn("recovered as a single-manager cluster", "epoch", r.Epoch, "removed", r.Removed,
		"demoted", r.Demoted, "learned", r.Learned, "lost", r.Lost,
		"updated", r.Updated, "reverted", r.Reverted)
	if err := failpoint.At("recover/answer"); err != nil {
		return r, err
	}
	httpjson.Waiting(ctx, "this manager to become the leader")
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return r, manager.AwaitLeadership(ctx)
}
