//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// privateAddr returns the address at which nodes behind the same 1:1 NAT can reach this one, or the
// zero value.
func (m *member) privateAddr() netip.Addr {
	if m.addrs.Listen.IsUnspecified() || m.addrs.Listen == m.addrs.Underlay {
		return m.addrs.Underlay
	}
	return netip.Addr{}
}

// findPrivatePaths finds the peers that are reachable only at their private addresses. It saves
// them, so that a restart does not interrupt their traffic.
func (m *member) findPrivatePaths(ctx context.Context) error {
	m.gossip.Load().FindPrivatePaths(ctx, func(paths map[overlay.NodeID]overlay.PrivatePath) {
		if err := m.core.store.SavePrivatePaths(m.addrs.Local(), paths); err != nil {
			m.log.Warn("failed to save the private addresses of peers", "err", err)
		}
	})
	return nil
}

// introduceTimeout limits introduceBehindNAT.
const introduceTimeout = 3 * time.Second

// introduceBehindNAT sends this node's record to the manager that admitted it, at the address that
// the join used. Without hairpin NAT, neither can reach the other's advertised address, and only
// the record has the private one.
func (m *member) introduceBehindNAT(ctx context.Context, manager netip.Addr) {
	if !m.privateAddr().IsValid() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, introduceTimeout)
	defer cancel()
	_ = m.contactPeers(ctx, []netip.Addr{manager}) // awaitPeers warns if no node responds
}
