//go:build linux

package daemon

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/daemon/advertise"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// watchRetryInterval is how long to wait before subscribing again to the kernel's notifications.
const watchRetryInterval = 10 * time.Second

// watchHost keeps the node record and the advertised addresses current as the host's addresses
// change.
func (ms *membership) watchHost(ctx context.Context) error {
	for {
		err := ms.core.kernel.WatchHost(ctx, ms.syncAddresses)
		if ctx.Err() != nil {
			return nil
		}

		lasting.Warn(ms.core.log, watchRetryInterval, "failed to watch the host's addresses; retrying", "err", err)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(watchRetryInterval):
		}
	}
}

// syncAddresses moves the node if the host's addresses have changed, and otherwise refreshes the
// node record.
func (ms *membership) syncAddresses() {
	ms.changeMu.Lock() // a change during a join is handled after it
	defer ms.changeMu.Unlock()

	m := ms.current()
	if m == nil {
		return
	}
	if err := ms.applyHostAddresses(m); err != nil && !errors.Is(err, errRemoved) {
		const nextSweep = 30 * time.Second // WatchHost calls again by then
		lasting.Error(ms.core.log, nextSweep, "failed to apply a host address change; retrying", "err", err)
	}
}

// applyHostAddresses implements syncAddresses. The caller must hold ms.changeMu.
func (ms *membership) applyHostAddresses(m *member) error {
	saved := m.savedAddresses()
	addrs, err := ms.followAddresses(saved)
	if err != nil {
		return err
	}
	if needsRestart(m.addrs, addrs) {
		return ms.move(m, addrs)
	}

	if addrs != saved {
		err = ms.core.store.SaveAddresses(addrs)
	}
	return errors.Join(err, m.record.refresh())
}

// savedAddresses returns the node's addresses with the latest names of their interfaces. m.addrs has
// the names at the member's start, which must do if the store cannot be read.
func (m *member) savedAddresses() store.Addresses {
	saved, err := m.core.store.LoadAddresses()
	if err != nil {
		return m.addrs
	}
	return saved
}

// needsRestart reports whether addresses differ by more than the names of their interfaces.
func needsRestart(running, next store.Addresses) bool {
	running.Link, running.DataLink = next.Link, next.DataLink
	return running != next
}

// followAddresses returns addrs, updated for the host's current addresses.
func (ms *membership) followAddresses(addrs store.Addresses) (store.Addresses, error) {
	candidates, err := ms.core.candidates()
	if err != nil {
		return addrs, err
	}
	return advertise.Follow(addrs, candidates), nil
}

// move switches the node to new addresses.
func (ms *membership) move(m *member, addrs store.Addresses) error {
	if err := ms.core.store.SaveAddresses(addrs); err != nil {
		return err
	}
	if !needsRestart(m.addrs, addrs) {
		return nil
	}

	ms.core.log.Info("host addresses changed; restarting on the new addresses",
		"advertise", addrs.Advertise, "was", m.addrs.Advertise,
		"data-path", addrs.Local(), "data-path-was", m.addrs.Local())
	ms.restart(m, addrs.Advertise)
	return nil
}

// restart rebuilds the member as at daemon startup, leaving the kernel state in place. The caller must hold
// ms.changeMu.
func (ms *membership) restart(m *member, at netip.Addr) {
	moved := make(chan struct{})
	defer close(moved)
	ms.mu.Lock()
	ms.moved = moved
	ms.mu.Unlock()

	m.stop()
	err := ms.startMember(m.cred.Identity())
	if err == nil && ms.current() == nil {
		err = ms.runStandalone()
	}
	if err != nil {
		ms.core.fail("failed to move to "+at.String(), err)
	}
}

// acrossMove calls f with the agent. If f fails because a change of address has stopped that agent, it calls
// f again with the next one, which continues from the saved state as after a crash.
func (ms *membership) acrossMove(ctx context.Context, f func(*agent.Agent) error) error {
	first, err := ms.agent()
	if err != nil {
		return err
	}
	if err = f(first); err == nil {
		return nil
	}

	ms.mu.Lock()
	moved := ms.moved
	ms.mu.Unlock()
	if moved == nil {
		return err
	}
	select {
	case <-moved:
	case <-ctx.Done():
		return err
	}

	if next, _ := ms.agent(); next != nil && next != first {
		return f(next)
	}
	return err
}

// registerInterval is how often this node's addresses are sent until the cluster state has them.
const registerInterval = time.Second

// register sends this node's addresses to the managers when they differ from the cluster state.
func (m *member) register(ctx context.Context) error {
	current := rpc.Addresses{
		Control: m.advertised(m.core.cfg.ControlPort),
		Gossip:  m.advertised(m.core.cfg.GossipPort),
	}
	differs := func(row overlay.Node) bool {
		awaitsRestart := row.NATed() != m.isNATed() // see watchNAT
		return !awaitsRestart && (row.Control != current.Control || row.Gossip != current.Gossip)
	}

	for {
		row, isMember := m.self()
		if isMember && differs(row) && !m.detectDuplicate(ctx, row) {
			if _, err := m.client.UpdateSelf(ctx, current); err != nil && ctx.Err() == nil {
				lasting.Warn(m.log, registerInterval, "failed to register this node's address with the managers; retrying",
					"addr", current.Control, "err", err)
			}
		}

		// Await fails only if ctx is done.
		_ = m.watcher.Load().Await(ctx, func(state *overlay.ClusterState) bool {
			row, ok := state.Nodes[m.nodeID()]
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
	record, ok := g.Record(id)
	return record.Control, ok && record.Control.IsValid()
}

// candidates returns the host's addresses that the node could advertise.
func (c *core) candidates() (all []advertise.Candidate, err error) {
	found, err := c.kernel.GlobalAddrs()
	for _, a := range found {
		all = append(all, advertise.Candidate{Link: a.Link, Addr: a.Addr, Bits: a.Bits, Virtual: a.Virtual})
	}
	return all, host.WithKind(err)
}

// globalAddrs returns the host's global addresses, except those on heddle's own links.
func (c *core) globalAddrs() ([]netip.Addr, error) {
	found, err := c.kernel.GlobalAddrs()
	all := make([]netip.Addr, len(found))
	for i, a := range found {
		all[i] = a.Addr
	}
	return all, err
}

// chooseAddresses resolves r against the host's addresses.
func (ms *membership) chooseAddresses(
	ctx context.Context, r advertise.Request,
) (addrs store.Addresses, err error) {
	candidates, err := ms.core.candidates()
	if err != nil {
		return addrs, err
	}
	r.Source = routeSource

	if !overlay.IsHostName(r.Advertise) || isInterface(r.Advertise) {
		return advertise.Choose(r, candidates)
	}
	lookup := func(name string) ([]netip.Addr, error) { return lookupHost(ctx, name) }
	return advertise.ChooseByName(r, candidates, lookup)
}

// isInterface reports whether the host has an interface of that name, even one without an address.
func isInterface(name string) bool {
	_, err := net.InterfaceByName(name)
	return err == nil
}

// lookupTimeout lets the resolver try a second server after the first has timed out.
const lookupTimeout = 8 * time.Second

// lookupHost returns the addresses of a DNS name, or the address that host is.
func lookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for i, a := range addrs {
		addrs[i] = a.Unmap()
	}
	return addrs, err
}

// routeSource returns the source address of the host's route to an address, or the zero value.
// Connecting a UDP socket sends no packet.
func routeSource(to netip.Addr) netip.Addr {
	const discardPort = 9
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, discardPort)))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}
