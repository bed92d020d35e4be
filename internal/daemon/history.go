//go:build linux

package daemon

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// historyTime is how long a cluster's only manager waits for the word of others when it starts.
const historyTime = time.Second

// setBack opens the manager of a cluster that has no other, where its disk was set back: nodes hold
// what it said later, and does not know. It goes on in the next epoch then, with what they know.
// nil says that there is nothing of the kind.
func (m *member) setBack() *cluster.Manager {
	f, self := m.facts(), m.cred.Identity().Node
	if f == nil || len(f.Nodes) == 1 {
		return nil
	}
	if all := f.Managers(); len(all) != 1 || all[0].ID != self {
		return nil // the others know better
	}
	all := rpc.NewHolders(m.cred, nil, m.controlAt)
	defer all.Close()
	ctx, cancel := context.WithTimeout(context.Background(), historyTime)
	defer cancel()
	held := cluster.AskOthers(ctx, all, f, f.Revision)
	later := false
	for _, h := range held {
		later = later || h.Revision > f.Revision
	}
	if !later {
		return nil
	}
	held[self] = overlay.Held{Revision: f.Revision}
	manager, err := m.role.open()
	if err != nil {
		return nil // it is tried again, and told
	}
	r, err := manager.Recover(cluster.Alone{
		Self: self, Now: time.Now().Unix(), Held: held, SetBack: true,
	}, netip.AddrPortFrom(m.at.Advertise, m.core.cfg.ControlPort))
	if err != nil {
		if !errors.Is(err, cluster.ErrCurrent) {
			m.log.Error("this manager's disk was set back, and what others know can't be taken over", "err", err)
		}
		_ = manager.Close()
		return nil
	}
	m.log.Warn("this manager's disk was set back; it goes on with what other nodes know",
		"epoch", r.Epoch, "learned", r.Learned, "silent", r.Silent, "lost", r.Lost,
		"updated", r.Updated, "reverted", r.Reverted)
	return manager
}

// heedHistory has the only manager of a cluster go on in the next epoch where it meets nodes that
// know more of it than it does: its disk was set back while none of them was up.
func (d *Daemon) heedHistory(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.membership.past:
		}
		if end, err := d.membership.beginChange(); err == nil { // else it is sent again
			if m := d.membership.current(); m != nil {
				m.takeOver(ctx)
			}
			end()
		}
	}
}

// takeOver asks nodes for all that they know, since nobody can say from where on it is news.
func (m *member) takeOver(ctx context.Context) {
	if manager := m.role.running(); manager == nil || !manager.WasSetBack() {
		return
	}
	m.log.Warn("this manager's disk was set back, and it has written since; it goes on with what other nodes know")
	alone := cluster.Alone{Self: m.cred.Identity().Node, Now: time.Now().Unix(), Forked: true}
	var err error
	if alone.Held, err = m.askAll(ctx, 0); err == nil {
		_, err = m.membership.goOn(ctx, m, alone)
	}
	if err != nil && ctx.Err() == nil {
		m.log.Error("take over what other nodes know of this manager", "err", err)
	}
}

// ahead names the nodes that have heard more of the managers than these know, where one runs here.
func (m *member) ahead() (names []string) {
	if manager := m.role.running(); manager != nil {
		for _, id := range manager.Ahead() {
			names = append(names, m.facts().NodeName(id))
		}
	}
	slices.Sort(names)
	return names
}
