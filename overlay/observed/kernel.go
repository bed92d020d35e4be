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
}

// Interface is a network interface of a workload.
type Interface struct {
	Name     string
	Heddle   bool           // heddle created it
	Prefixes []netip.Prefix // its addresses with their prefix lengths, except IPv6 link-local ones
}

// Hop is the next hop of a route.
type Hop struct {
	Interface string
	IPv6      bool
	Via       netip.Addr // zero if the route has no gateway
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
