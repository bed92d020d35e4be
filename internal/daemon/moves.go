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

// watchHost keeps what this node says of itself true while the host's addresses change.
func (ms *membership) watchHost(ctx context.Context) error {
	for {
		err := ms.core.kernel.WatchHost(ctx, ms.look)
		if ctx.Err() != nil {
			return nil
		}
		ms.core.log.Warn("changes of the host's addresses are not seen; trying again", "err", err)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(10 * time.Second):
		}
	}
}

// look compares the host's addresses with what this node says of itself.
func (ms *membership) look() {
	ms.change.Lock() // what changes during a join is seen after it
	defer ms.change.Unlock()
	m := ms.current()
	if m == nil {
		return
	}
	at, err := ms.follow(m.at)
	if err == nil && at != m.at {
		err = ms.move(m, at)
	} else if err == nil {
		err = m.record.update(0)
	}
	if err != nil {
		ms.core.log.Error("follow the host's addresses; trying again", "err", err)
	}
}

// follow is where this node answers, by the addresses that the host has now.
func (ms *membership) follow(at store.Addresses) (store.Addresses, error) {
	host, err := ms.core.candidates()
	if err != nil {
		return at, err
	}
	return advertise.Follow(at, host), nil
}

// move goes on at other addresses. Everything that has the old ones in it is built anew, as at a
// start of the daemon; the kernel's state stays.
func (ms *membership) move(m *member, at store.Addresses) error {
	if err := ms.core.store.SaveAddresses(at); err != nil {
		return err
	}
	if at.Advertise == m.at.Advertise && at.Local() == m.at.Local() {
		return nil // a link has another name
	}
	ms.core.log.Info("the host's addresses have changed; this node moves", "advertise", at.Advertise,
		"was", m.at.Advertise, "data-path", at.Local(), "data-path-was", m.at.Local())
	m.stop()
	err := ms.enter(m.cred.Identity())
	if err == nil && ms.current() == nil {
		err = ms.goOnAlone()
	}
	if err != nil {
		ms.core.fail("move to "+at.Advertise.String(), err)
	}
	return nil
}

// registerEvery is how often this node's row is compared with where it is.
const registerEvery = time.Second

// register tells the managers where this node is when its row says otherwise.
func (m *member) register(ctx context.Context) error {
	tick := time.NewTicker(registerEvery)
	defer tick.Stop()
	for {
		here := rpc.Addresses{
			Control: netip.AddrPortFrom(m.at.Advertise, m.core.cfg.ControlPort),
			Gossip:  netip.AddrPortFrom(m.at.Advertise, m.core.cfg.GossipPort),
		}
		row, ok := m.self()
		moved := ok && (row.Control != here.Control || row.Gossip != here.Gossip)
		if moved && !m.meetsTwin(ctx, row) {
			if _, err := m.client.UpdateSelf(ctx, here); err != nil && ctx.Err() == nil {
				m.log.Warn("tell the managers where this node is; trying again",
					"addr", here.Control, "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// where is the control port of a node by what it says of itself, which is newer than its row.
func (m *member) where(id overlay.NodeID) (netip.AddrPort, bool) {
	g := m.gossip.Load()
	if g == nil {
		return netip.AddrPort{}, false
	}
	r, ok := g.Record(id)
	return r.Control, ok && r.Control.IsValid()
}

// candidates are the host's addresses that others might reach it by.
func (c *core) candidates() (all []advertise.Candidate, err error) {
	found, err := c.kernel.GlobalAddrs()
	for _, a := range found {
		all = append(all, advertise.Candidate{Link: a.Link, Addr: a.Addr})
	}
	return all, host.WithKind(err)
}
