//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// epochCheckInterval is how often a node checks whether the cluster was recovered without its
// managers.
const epochCheckInterval = time.Second

// watchEpoch disconnects from managers that a recovery removed from the cluster. Nodes learn of
// removals through gossip, but removed managers are excluded from it, so a manager also polls one
// known node at a time. watchEpoch also triggers a new epoch if this node is the only manager and
// its disk was rolled back.
func (m *member) watchEpoch(ctx context.Context) error {
	client := m.newNodeClient()
	client.At = netip.AddrPortFrom(m.addrs.Advertise, m.core.cfg.ControlPort)
	defer client.Close()
	for {
		out := m.gossip.Load().Removals()
		if s, removed := m.pollRemoval(ctx, client); removed {
			out[m.cred.Identity().Node] = s
		}
		m.watcher.Load().Leave(out)
		if manager := m.role.running(); manager != nil && manager.WasRolledBack() {
			m.membership.rolledBack.Send()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-wake.Tick(epochCheckInterval):
		}
	}
}

// pollRemoval asks one other node whether this node was removed. It does so only on a manager.
func (m *member) pollRemoval(ctx context.Context, client *rpc.NodeClient) (s overlay.Signed, out bool) {
	self := m.cred.Identity().Node
	if m.role.running() == nil {
		return s, false
	}
	ctx, cancel := context.WithTimeout(ctx, epochCheckInterval)
	defer cancel()
	for id := range m.state().Nodes { // map order is random enough
		if id == self {
			continue
		}
		if s, out, _ = client.Removal(ctx, id); !out {
			return s, false
		}
		r, err := m.trust().CheckRemoval(s)
		return s, err == nil && r.Node == self
	}
	return s, false
}
