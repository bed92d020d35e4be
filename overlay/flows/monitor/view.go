//go:build linux

package monitor

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/policy"
)

// view is a snapshot from which addresses get their names and tags.
type view struct {
	*zone.Table
	cluster func() Cluster

	mu    sync.Mutex
	byMAC map[overlay.NetworkID]map[overlay.MAC]*overlay.Record // indexed on first use
}

// policy returns the policy of a network on this node, or nil.
func (v *view) policy(id overlay.NetworkID) *overlay.NetworkPolicy {
	if z := v.Zones()[id]; z != nil {
		return z.Policy
	}
	return nil
}

// peer describes an address in a packet. Like the kernel's rules, it identifies a workload by its
// MAC, unless that is zero or belongs to a router.
func (v *view) peer(z *zone.Zone, a netip.Addr, mac overlay.MAC) flows.Peer {
	r := v.member(z.ID, a, mac)
	c := v.cluster()
	isGroupMAC := mac[0]&1 != 0
	switch {
	case r != nil:
		return flows.Peer{
			Kind: policy.Workload, Name: r.Workload, Node: c.Names[r.Owner], Tags: r.Tags, IgnoredTags: r.IgnoredTags, Addr: a,
		}
	case a.IsMulticast() || isGroupMAC:
		return flows.Peer{Kind: flows.Multicast, Addr: a}
	}

	isNode := func(a netip.Addr) bool { return c.Hosts[a] || within(c.Uplinks, a) || within(c.Transit, a) }
	return flows.Peer{Kind: policy.PartyAt(z.Network, a, isNode).Kind, Addr: a}
}

// PartyAt returns what an address counts as for the policy of a network, without its DNS names.
func (m *Monitor) PartyAt(z *zone.Zone, a netip.Addr) policy.Party {
	return m.view.Load().peer(z, a, overlay.MAC{}).Party()
}

// updateTags gives a logged workload its current tags, if it still exists. Drafts and dry runs would
// otherwise judge it by tags that it no longer has.
func (v *view) updateTags(id overlay.NetworkID, p *flows.Peer) {
	if p.Kind != policy.Workload || v.Zones()[id] == nil {
		return
	}
	r := v.MemberAt(id, p.Addr, overlay.MAC{})
	if r != nil && r.Workload == p.Name && v.cluster().Names[r.Owner] == p.Node {
		p.Tags, p.IgnoredTags = r.Tags, r.IgnoredTags
	}
}

// member returns the workload that has both the address and the MAC, or else the MAC, or else the
// address. It returns nil if there is none.
func (v *view) member(id overlay.NetworkID, a netip.Addr, mac overlay.MAC) *overlay.Record {
	if r := v.MemberAt(id, a, mac); r != nil || mac.IsZero() {
		return r
	}
	if r := v.memberByMAC(id, mac); r != nil {
		return r
	}
	return v.MemberAt(id, a, overlay.MAC{})
}

func (v *view) memberByMAC(id overlay.NetworkID, mac overlay.MAC) *overlay.Record {
	v.mu.Lock()
	defer v.mu.Unlock()
	if index := v.byMAC[id]; index != nil {
		return index[mac]
	}

	index := map[overlay.MAC]*overlay.Record{}
	for r := range v.Members(id) {
		if index[r.MAC] == nil {
			index[r.MAC] = r
		}
	}

	if v.byMAC == nil {
		v.byMAC = map[overlay.NetworkID]map[overlay.MAC]*overlay.Record{}
	}
	v.byMAC[id] = index
	return index[mac]
}

func within(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// isGateway reports whether a is one of the network's gateways, which no policy restricts.
func isGateway(z *zone.Zone, a netip.Addr) bool {
	return slices.ContainsFunc(z.Subnets, func(s overlay.Subnet) bool { return s.Gateway == a })
}
