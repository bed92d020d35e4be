//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/daemon/advertise"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// watchHost keeps the node record and the advertised addresses current as the host's addresses
// change.
func (ms *membership) watchHost(ctx context.Context) error {
	for {
		err := ms.core.kernel.WatchHost(ctx, ms.syncAddresses)
		if ctx.Err() != nil {
			return nil
		}
		ms.core.log.Warn("failed to watch the host's addresses; retrying", "err", err)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(10 * time.Second):
		}
	}
}

// syncAddresses moves the node if the host's addresses have changed, and otherwise refreshes the
// node record.
func (ms *membership) syncAddresses() {
	ms.change.Lock() // a change during a join is handled after it
	defer ms.change.Unlock()
	m := ms.current()
	if m == nil {
		return
	}
	at, err := ms.followAddresses(m.addrs)
	if err == nil && at != m.addrs {
		err = ms.move(m, at)
	} else if err == nil {
		err = m.record.update(0)
	}
	if err != nil {
		ms.core.log.Error("failed to apply a host address change; retrying", "err", err)
	}
}

// followAddresses returns at, updated for the host's current addresses.
func (ms *membership) followAddresses(at store.Addresses) (store.Addresses, error) {
	host, err := ms.core.candidates()
	if err != nil {
		return at, err
	}
	return advertise.Follow(at, host), nil
}

// move switches the node to new addresses. It rebuilds the member as at daemon startup, leaving the
// kernel state in place.
func (ms *membership) move(m *member, at store.Addresses) error {
	if err := ms.core.store.SaveAddresses(at); err != nil {
		return err
	}
	if at.Advertise == m.addrs.Advertise && at.Local() == m.addrs.Local() {
		return nil // only an interface name changed
	}
	ms.core.log.Info("host addresses changed; restarting on the new addresses", "advertise", at.Advertise,
		"was", m.addrs.Advertise, "data-path", at.Local(), "data-path-was", m.addrs.Local())
	m.stop()
	err := ms.startMember(m.cred.Identity())
	if err == nil && ms.current() == nil {
		err = ms.runStandalone()
	}
	if err != nil {
		ms.core.fail("failed to move to "+at.Advertise.String(), err)
	}
	return nil
}

// registerInterval is how often this node's addresses are sent until the cluster state has them.
const registerInterval = time.Second

// register sends this node's addresses to the managers when they differ from the cluster state.
func (m *member) register(ctx context.Context) error {
	current := rpc.Addresses{
		Control: m.advertised(m.core.cfg.ControlPort),
		Gossip:  m.advertised(m.core.cfg.GossipPort),
	}
	differs := func(row overlay.Node) bool { return row.Control != current.Control || row.Gossip != current.Gossip }
	for {
		if row, ok := m.self(); ok && differs(row) && !m.detectDuplicate(ctx, row) {
			if _, err := m.client.UpdateSelf(ctx, current); err != nil && ctx.Err() == nil {
				m.log.Warn("failed to register this node's address with the managers; retrying",
					"addr", current.Control, "err", err)
			}
		}
		_ = m.watcher.Load().Await(ctx, func(f *overlay.ClusterState) bool { // fails only if ctx is done
			row, ok := f.Nodes[m.cred.Identity().Node]
			return ok && differs(row)
		})
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(registerInterval):
		}
	}
}

// gossipedControlAddr returns the control address in a node's record, which is newer than the
// cluster state.
func (m *member) gossipedControlAddr(id overlay.NodeID) (netip.AddrPort, bool) {
	g := m.gossip.Load()
	if g == nil {
		return netip.AddrPort{}, false
	}
	r, ok := g.Record(id)
	return r.Control, ok && r.Control.IsValid()
}

// candidates returns the host's addresses that the node could advertise.
func (c *core) candidates() (all []advertise.Candidate, err error) {
	found, err := c.kernel.GlobalAddrs()
	for _, a := range found {
		all = append(all, advertise.Candidate{Link: a.Link, Addr: a.Addr, Bits: a.Bits, Virtual: a.Virtual})
	}
	return all, host.WithKind(err)
}
