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
		removals := m.gossip.Load().Removals()
		if removal, removed := m.pollRemoval(ctx, client); removed {
			removals[m.nodeID()] = removal
		}
		m.watcher.Load().Leave(removals)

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
func (m *member) pollRemoval(
	ctx context.Context, client *rpc.NodeClient,
) (removal overlay.Signed, removed bool) {
	self := m.nodeID()
	if m.role.running() == nil {
		return removal, false
	}

	ctx, cancel := context.WithTimeout(ctx, epochCheckInterval)
	defer cancel()

	for id := range m.state().Nodes { // map order is random enough
		if id == self {
			continue
		}
		removal, removed, _ = client.Removal(ctx, id)
		if !removed {
			return removal, false
		}
		verified, err := m.trust().CheckRemoval(removal)
		return removal, err == nil && verified.Node == self
	}
	return removal, false
}
