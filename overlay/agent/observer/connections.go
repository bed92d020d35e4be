package observer

import (
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay/observed"
)

// A socket keeps its source address when the default route moves. An engine's bridges accept any
// source and share the host's NAT state, so the connection continues through the new one. A heddle
// network does neither, so the connection must stay on its old route.

// moveTimeout is how long after Prepare the default route is expected to move.
const moveTimeout = 5 * time.Second

// families lists the values of Hop.IPv6.
var families = []bool{false, true}

// Prepare keeps the open connections on their route before a new network may take it. Otherwise the
// packets that they send until the move is noticed would count as spoofed.
func (o *Observer) Prepare() {
	o.io.Lock()
	defer o.io.Unlock()
	if o.closed || len(o.defaults) == 0 {
		return
	}

	o.keep(o.defaults)
	time.AfterFunc(moveTimeout, func() {
		o.io.Lock()
		defer o.io.Unlock()
		if o.closed {
			return
		}
		k := o.Latest()
		for _, ipv6 := range families {
			o.release(ipv6, sidelined(k, ipv6))
		}
	})
}

// followDefaults keeps the connections of the default routes that k no longer has, and releases
// those whose interface has the default route again.
func (o *Observer) followDefaults(k observed.Kernel) {
	o.mayKeep = o.mayKeep || len(k.Interfaces) > 1

	var defaults []observed.Hop
	for _, ipv6 := range families {
		before, after := inFamily(o.defaults, ipv6), inFamily(k.Defaults, ipv6)
		if len(after) == 0 { // an engine deletes one route before it adds the next
			after = before
		}
		defaults = append(defaults, after...)
		if slices.Equal(before, after) {
			continue
		}

		links := sidelined(k, ipv6)
		o.keep(slices.DeleteFunc(before, func(h observed.Hop) bool { return !slices.Contains(links, h.Interface) }))
		o.release(ipv6, links)
	}
	o.defaults = defaults
}

// sidelined returns the interfaces on which connections may be kept: those without a default route.
// There are none while a VPN has the default route, because nothing may leak around it.
func sidelined(k observed.Kernel, ipv6 bool) (links []string) {
	defaults := inFamily(k.Defaults, ipv6)
	for _, i := range k.Interfaces {
		if !slices.ContainsFunc(defaults, func(h observed.Hop) bool { return h.Tunnel || h.Interface == i.Name }) {
			links = append(links, i.Name)
		}
	}
	return links
}

func inFamily(hops []observed.Hop, ipv6 bool) []observed.Hop {
	return slices.DeleteFunc(slices.Clone(hops), func(h observed.Hop) bool { return h.IPv6 != ipv6 })
}

func (o *Observer) keep(hops []observed.Hop) {
	for _, hop := range hops {
		if hop.Tunnel {
			continue
		}
		o.mayKeep = true
		if err := o.ns.Keep(hop); err != nil {
			o.log.Warn("failed to keep a workload's open connections on their route; they may have to reconnect",
				"interface", hop.Interface, "err", err)
		}
	}
}

func (o *Observer) release(ipv6 bool, except []string) {
	if !o.mayKeep {
		return
	}
	if err := o.ns.Release(ipv6, except); err != nil {
		o.log.Warn("failed to remove the routing rules of a workload's earlier connections", "err", err)
	}
}

// Leave is like Close for a workload that has left its last network. It removes what was added to
// the namespace.
func (o *Observer) Leave() {
	o.Close()

	o.io.Lock()
	defer o.io.Unlock()
	for _, ipv6 := range families {
		o.release(ipv6, nil)
	}
}
