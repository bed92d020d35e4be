//go:build linux

package daemon

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/internal/daemon/advertise"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// relocate changes this node's advertise address at the user's request, and contacts other nodes at
// their new addresses.
func (ms *membership) relocate(
	ctx context.Context, ref string, u overlay.NodeUpdate,
) (row overlay.NodeRow, err error) {
	end, err := ms.beginChange()
	if err != nil {
		return row, err
	}
	defer end()
	m, err := ms.joined()
	if err != nil {
		return row, err
	}
	node, err := overlay.Find("node", ref, slices.Collect(maps.Values(m.state().Nodes)),
		func(n overlay.Node) (string, string) { return string(n.ID), n.Name })
	if err != nil {
		return row, err
	}
	if node.ID != m.cred.Identity().Node {
		return row, overlay.Errorf(overlay.Invalid,
			"only node %s can change its own address; run this command on that node", node.Name)
	}
	if u.AdvertiseAddr != "" {
		if node.NATed() {
			return row, overlay.Errorf(overlay.Invalid,
				"node %s has no advertise address because it joined through relays; to give it one, run `heddle leave` and join again", node.Name)
		}
		at, err := m.withAdvertise(u.AdvertiseAddr)
		if err == nil {
			err = ms.move(m, at)
		}
		if err != nil {
			return row, err
		}
		if m, err = ms.joined(); err != nil {
			return row, err
		}
	}
	return overlay.NodeRow{
		ID: node.ID, Name: node.Name, Role: node.Role, Availability: node.Availability,
		Number: node.Number, Labels: node.Labels, Self: true,
		Addr: overlay.DisplayAddr(m.advertised(ms.core.cfg.ControlPort)),
	}, m.contactPeers(ctx, u.Nodes)
}

// withAdvertise returns the node's addresses with a new advertise address. Listen and data-path
// addresses that were set separately at init or join are kept.
func (m *member) withAdvertise(advertised string) (store.Addresses, error) {
	ipv6 := m.state().Params.DataPath6
	r := advertise.Request{
		Command: "node update " + m.state().Nodes[m.cred.Identity().Node].Name,
		Found:   m.addrs.Local(), Advertise: advertised, Six: &ipv6,
	}
	if m.addrs.Listen != m.addrs.Advertise {
		r.Listen = m.addrs.Listen.String()
	}
	if m.addrs.DataPath != m.addrs.Advertise {
		r.DataPath = m.addrs.DataPath.String()
	}
	return m.membership.chooseAddresses(r)
}

// contactPeers contacts nodes at addresses that the cluster does not know yet. It succeeds if any
// of them responds.
func (m *member) contactPeers(ctx context.Context, at []netip.Addr) error {
	errs := make([]error, len(at))
	var all sync.WaitGroup
	for i, a := range at {
		all.Go(func() {
			errs[i] = m.gossip.Load().AnnounceTo(ctx, netip.AddrPortFrom(a, m.core.cfg.GossipPort))
		})
	}
	all.Wait()
	if slices.Contains(errs, nil) {
		return nil
	}
	return cmp.Or(errs...)
}
