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

// relocate changes where this node answers, by a user's word, and has it find others at new
// addresses.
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
	node, err := overlay.Find("node", ref, slices.Collect(maps.Values(m.facts().Nodes)),
		func(n overlay.Node) (string, string) { return string(n.ID), n.Name })
	if err != nil {
		return row, err
	}
	if node.ID != m.cred.Identity().Node {
		return row, overlay.Errorf(overlay.Invalid,
			"node %s alone can change where it is; run this command there", node.Name)
	}
	if u.AdvertiseAddr != "" {
		at, err := m.readdressed(u.AdvertiseAddr)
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
		Addr: netip.AddrPortFrom(m.at.Advertise, ms.core.cfg.ControlPort).String(),
	}, m.meet(ctx, u.Nodes)
}

// readdressed is where a node answers that is given another address. What it was told beside that
// at init or join stays.
func (m *member) readdressed(advertised string) (store.Addresses, error) {
	six := m.facts().Params.DataPath6
	r := advertise.Request{
		Command: "node update " + m.facts().Nodes[m.cred.Identity().Node].Name,
		Found:   m.at.Local(), Advertise: advertised, Six: &six,
	}
	if m.at.Listen != m.at.Advertise {
		r.Listen = m.at.Listen.String()
	}
	if m.at.DataPath != m.at.Advertise {
		r.DataPath = m.at.DataPath.String()
	}
	return m.membership.addresses(r)
}

// meet makes contact with nodes at addresses that the cluster does not know. One is enough.
func (m *member) meet(ctx context.Context, at []netip.Addr) error {
	errs := make([]error, len(at))
	var all sync.WaitGroup
	for i, a := range at {
		all.Go(func() {
			errs[i] = m.gossip.Load().Meet(ctx, netip.AddrPortFrom(a, m.core.cfg.GossipPort))
		})
	}
	all.Wait()
	if slices.Contains(errs, nil) {
		return nil
	}
	return cmp.Or(errs...)
}
