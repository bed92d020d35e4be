package observed

import (
	"net/netip"
	"slices"
)

// Kernel is a namespace's interfaces and default routes. It follows the kernel's notifications, so
// it may briefly lack an interface that an engine has just added.
type Kernel struct {
	// Known is false until the namespace has been read, and always for hosts, virtual machines and
	// devices.
	Known      bool
	Interfaces []Interface // those with an address, except loopback, in the order of their indexes
	// Defaults holds the next hops of traffic to the outside, whichever rule or route selects them.
	// A family has several if its traffic is split.
	Defaults []Hop
	// Replies is like Defaults for the packets from each address of heddle's interfaces. An entry is
	// empty if there is no route, and absent if the engine may be about to add one.
	Replies map[netip.Addr][]Hop
}

// Interface is a network interface of a workload.
type Interface struct {
	Name     string
	Heddle   bool           // heddle created it
	Tunnel   bool           // as in Hop
	Prefixes []netip.Prefix // its addresses with their prefix lengths, except IPv6 link-local ones
}

// Hop is the next hop of a route.
type Hop struct {
	Interface string
	IPv6      bool
	Via       netip.Addr // zero if the route has no gateway
	Planned   bool       // heddle added the route
	Tunnel    bool       // the interface is the workload's own, such as that of a VPN
}

// Exit is where traffic to one destination leaves a workload. It is zero if there is no route.
type Exit struct {
	Interface
	Source netip.Addr
	Engine bool // the interface is in one of the container engine's own networks
}

// InterfaceWith returns the interface that has an address.
func (k Kernel) InterfaceWith(ip netip.Addr) (Interface, bool) {
	for _, i := range k.Interfaces {
		if slices.ContainsFunc(i.Prefixes, func(p netip.Prefix) bool { return p.Addr() == ip }) {
			return i, true
		}
	}
	return Interface{}, false
}

// HasOwnRoutes reports whether anything but heddle's routes decides where replies leave.
func (k Kernel) HasOwnRoutes() bool {
	for ip := range k.Replies {
		if _, decided := k.OwnRoutes(ip); decided {
			return true
		}
	}
	return false
}

// OwnRoutes returns the next hops of replies from an address, if the workload or its engine has
// decided them. It reports false if they are unknown, or follow the routes that heddle has planned.
func (k Kernel) OwnRoutes(from netip.Addr) (hops []Hop, decided bool) {
	hops, known := k.Replies[from]
	isPlanned := len(hops) == 1 && hops[0].Planned
	return hops, known && !isPlanned
}
