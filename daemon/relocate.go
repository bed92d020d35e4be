//go:build linux

package daemon

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/daemon/advertise"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// relocate changes this node's advertise address at the user's request, and contacts other nodes at
// their new addresses.
func (ms *membership) relocate(
	ctx context.Context, ref string, update overlay.NodeUpdate,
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
	if node.ID != m.nodeID() {
		return row, overlay.Errorf(overlay.Invalid,
			"only node %s can change its own address; run this command on that node", node.Name)
	}

	if update.AdvertiseAddr != "" {
		if node.NATed() {
			return row, overlay.Errorf(overlay.Invalid,
				"node %s has no advertise address because it joined through relays; to give it one, run `heddle leave` and join again",
				node.Name)
		}
		addrs, err := m.withAdvertise(ctx, update.AdvertiseAddr)
		if err != nil {
			return row, err
		}
		if err := ms.move(m, addrs); err != nil {
			return row, err
		}
		if m, err = ms.joined(); err != nil { // moving replaces the member
			return row, err
		}
	}

	row = overlay.NodeRow{
		ID:           node.ID,
		Name:         node.Name,
		Role:         node.Role,
		Availability: node.Availability,
		Number:       node.Number,
		Labels:       node.Labels,
		Self:         true,
		Addr:         overlay.DisplayAddr(m.advertised(ms.core.cfg.ControlPort)),
		Host:         m.addrs.Host,
	}

	hosts := slices.Clone(update.NodeHosts)
	for _, a := range update.Nodes {
		hosts = append(hosts, a.String())
	}
	return row, anySucceeds(hosts, func(host string) error { return m.contactHost(ctx, host) })
}

// withAdvertise returns the node's addresses with a new advertise address. Listen and data-path
// addresses that were set separately at init or join are kept.
func (m *member) withAdvertise(ctx context.Context, advertised string) (store.Addresses, error) {
	ipv6 := m.state().Params.DataPath6
	r := advertise.Request{
		Command:   "node update " + m.state().Nodes[m.nodeID()].Name,
		Default:   m.addrs.Local(),
		Advertise: advertised,
		IPv6:      &ipv6,
	}
	if m.addrs.Listen != m.addrs.Advertise {
		r.Listen = m.addrs.Listen.String()
	}
	if m.addrs.DataPath != m.addrs.Advertise {
		r.DataPath = m.addrs.DataPath.String()
	}
	return m.membership.chooseAddresses(ctx, r)
}

// contactHost contacts a node at an address or DNS name that the cluster does not know yet, and
// remembers that the node is there.
func (m *member) contactHost(ctx context.Context, host string) error {
	addrs, err := lookupHost(ctx, host)
	if err != nil {
		return overlay.Errorf(overlay.Unavailable,
			"failed to resolve %q (%w); check the name, or give the node's IP address", host, err)
	}

	g := m.gossip.Load()
	return anySucceeds(addrs, func(a netip.Addr) error {
		id, err := g.AnnounceTo(ctx, netip.AddrPortFrom(a, m.core.cfg.GossipPort))
		if err != nil {
			return err
		}

		record, isAccepted := g.Record(id)
		if isAccepted {
			m.paths.SetHint(id, hostPort(host, record.Control.Port()))
			return nil
		}
		if err := m.learnFrom(ctx, rpc.Manager{ID: id, Control: netip.AddrPortFrom(a, m.core.cfg.ControlPort)}); err != nil {
			return err
		}
		m.paths.SetHint(id, hostPort(host, m.core.cfg.ControlPort))
		return nil
	})
}

// learnFrom gets the cluster state from a node whose record has an unknown signing key, as after a restore.
// It must have a manager's certificate from the cluster's CA.
func (m *member) learnFrom(ctx context.Context, manager rpc.Manager) error {
	const timeout = 25 * time.Second // the known managers are tried first
	httpjson.Waiting(ctx, "the cluster state from "+manager.Control.String())
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	m.client.Remember(manager)
	hasManager := func(state *overlay.ClusterState) bool { return state.Nodes[manager.ID].ID != "" }
	if err := m.watcher.Load().Await(ctx, hasManager); err != nil {
		return overlay.Errorf(overlay.Unavailable,
			"the node at %s has keys that this node does not know, and has not sent the cluster state; give the address of a manager, and check that its control port is open and that both clocks are right",
			manager.Control)
	}
	return nil
}

// anySucceeds calls try for all items concurrently. It returns the first error if every call fails.
func anySucceeds[T any](items []T, try func(T) error) error {
	errs := make([]error, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { errs[i] = try(item) })
	}
	wg.Wait()

	if slices.Contains(errs, nil) {
		return nil
	}
	return cmp.Or(errs...)
}
