//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// epochEvery is how often a node looks whether the cluster went on without its managers.
const epochEvery = time.Second

// heedEpoch leaves managers that the cluster went on without. A node hears of them by gossip, which
// is closed to them: a manager asks the nodes that it knows, one after the other. An only manager
// whose disk was set back has to go on in the next epoch itself.
func (m *member) heedEpoch(ctx context.Context) error {
	all := rpc.NewHolders(m.cred, nil, m.controlAt)
	all.At = netip.AddrPortFrom(m.at.Advertise, m.core.cfg.ControlPort)
	defer all.Close()
	tick := time.NewTicker(epochEvery)
	defer tick.Stop()
	for {
		out := m.gossip.Load().Removals()
		if s, is := m.removal(ctx, all); is {
			out[m.cred.Identity().Node] = s
		}
		m.watcher.Leave(out)
		if manager := m.role.running(); manager != nil && manager.WasSetBack() {
			m.membership.past.Send()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// removal asks another node whether this one was removed, if it is a manager.
func (m *member) removal(ctx context.Context, all *rpc.Holders) (s overlay.Signed, out bool) {
	self := m.cred.Identity().Node
	if m.role.running() == nil {
		return s, false
	}
	ctx, cancel := context.WithTimeout(ctx, epochEvery)
	defer cancel()
	for id := range m.facts().Nodes { // in an order that is random enough
		if id == self {
			continue
		}
		if s, out, _ = all.Removal(ctx, id); !out {
			return s, false
		}
		r, err := m.trust().CheckRemoval(s)
		return s, err == nil && r.Node == self
	}
	return s, false
}
