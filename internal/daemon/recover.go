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
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// quorumTime is how long a leader is looked for. Where one is elected meanwhile, more than half of
// the managers answer when they are asked.
const quorumTime = 2 * time.Second

// Recover has the manager on this node go on alone, with all that it and the nodes in reach know,
// after the others were lost for good. The kernel's state stays.
func (ms *membership) Recover(
	ctx context.Context, r overlay.RecoverRequest,
) (reply overlay.Recovery, err error) {
	end, err := ms.beginChange()
	if err != nil {
		return reply, err
	}
	defer end()
	m, err := ms.joined()
	if err != nil {
		return reply, err
	}
	manager := m.role.running()
	if row, member := m.self(); !member || row.Role != overlay.Manager {
		return reply, overlay.Errorf(overlay.Denied,
			"this node is a worker and lacks the managers' log; run `heddle recover` on a manager")
	}
	if manager == nil {
		return reply, overlay.Errorf(overlay.Unavailable,
			"the manager on this node does not run (%v); recover another one", m.role.problem())
	}
	httpjson.Waiting(ctx, "the other managers")
	quorum, cancel := context.WithTimeout(ctx, quorumTime)
	_, err = calls.Client{Send: m.client.Do}.Nodes(quorum)
	cancel()
	if overlay.KindOf(err) != overlay.Unavailable {
		return reply, quorate(err)
	}
	httpjson.Waiting(ctx, "the other nodes")
	alone := cluster.Alone{Self: m.cred.Identity().Node, Now: time.Now().Unix()}
	since, err := manager.Logged()
	if err != nil {
		return reply, err
	}
	if alone.Held, err = m.askAll(ctx, since); err != nil {
		return reply, err
	}
	if err := m.outvoted(alone); err != nil {
		return reply, err
	}
	if r.Try {
		return manager.TryAlone(alone)
	}
	return ms.goOn(ctx, m, alone)
}

// quorate refuses to recover a cluster whose managers answer, or is why they can't be asked.
func quorate(err error) error {
	if err != nil {
		return err
	}
	return overlay.Errorf(overlay.InUse, "the managers have a quorum, so nothing is lost; `heddle node rm` takes out one that is gone")
}

// askAll has all nodes, this one among them, say what they know that is later than a revision.
func (m *member) askAll(
	ctx context.Context, since uint64,
) (map[overlay.NodeID]overlay.Held, error) {
	all := rpc.NewHolders(m.cred, nil, m.controlAt)
	defer all.Close()
	held := cluster.AskOthers(ctx, all, m.facts(), since)
	own, err := holderOf{m: m}.Held(ctx, since)
	held[all.Self()] = own
	return held, err
}

// controlAt is where a node answers managers.
func (m *member) controlAt(id overlay.NodeID) (netip.AddrPort, bool) {
	if at, said := m.where(id); said {
		return at, true
	}
	row, known := m.facts().Nodes[id]
	return row.Control, known
}

// outvoted refuses to go on alone while more than half of the managers run: they agree soon.
func (m *member) outvoted(a cluster.Alone) error {
	var up []string
	all := m.facts().Managers()
	for _, n := range all {
		if a.Held[n.ID].Manager {
			up = append(up, n.Name)
		}
	}
	if len(all) == 1 || 2*len(up) <= len(all) {
		return nil
	}
	slices.Sort(up)
	return overlay.Errorf(overlay.InUse, "the managers %s run, which is more than half of all %d: they agree when they reach each other; `heddle doctor` on them says what is in the way",
		overlay.Several(up), len(all))
}

// goOn has the manager on this node go on alone.
func (ms *membership) goOn(
	ctx context.Context, m *member, a cluster.Alone,
) (overlay.Recovery, error) {
	return m.beginAgain(ctx, m.cred.Identity(),
		func(r *role) (manager *cluster.Manager, did overlay.Recovery, err error) {
			if manager, err = r.open(); err == nil {
				at := netip.AddrPortFrom(m.at.Advertise, ms.core.cfg.ControlPort)
				did, err = manager.Recover(a, at)
			}
			return manager, did, err
		})
}

// beginAgain builds what a member runs anew, as at a start of the daemon, with a manager that is
// alone: begin opens it, and says what it did.
func (m *member) beginAgain(
	ctx context.Context, id pki.Identity,
	begin func(*role) (*cluster.Manager, overlay.Recovery, error),
) (r overlay.Recovery, err error) {
	ms := m.membership
	m.stop()
	if err := failpoint.At("recover/stopped"); err != nil {
		ms.core.fail("recover", err)
		return r, err
	}
	next, err := ms.openMember(id, m.at, nil)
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
	next.answer(manager) // as it was, where that has failed
	ms.become(next)
	if err != nil {
		return r, err
	}
	ms.core.log.Warn("this manager goes on alone", "epoch", r.Epoch, "removed", r.Removed,
		"demoted", r.Demoted, "learned", r.Learned, "lost", r.Lost,
		"updated", r.Updated, "reverted", r.Reverted)
	if err := failpoint.At("recover/answer"); err != nil {
		return r, err
	}
	httpjson.Waiting(ctx, "this manager to lead")
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return r, manager.Led(ctx)
}
