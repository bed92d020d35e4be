package observed

import (
	"cmp"
	"net/netip"
	"slices"
)

// Engine is what Docker reports about a container's networks. It is empty until the container has
// started, and briefly lacks a network that has just been connected.
type Engine struct {
	Networks []EngineNetwork // in the order in which the engine searches them for a name
	// Renames counts the renames of any of the engine's containers, each of which may give a name to a
	// neighbor.
	Renames uint64
}

// EngineNetwork is a container's connection to a network of any driver.
type EngineNetwork struct {
	Name     string
	Addrs    []netip.Addr      // the container's
	Priority int               // from --gw-priority
	Gateways int               // how many address families have one; 0 in an internal network
	Links    map[string]string // the targets of --link, by alias, in lower case
}

// NewEngine sorts networks as Endpoint.Less does in Docker's libnetwork.
func NewEngine(networks []EngineNetwork) Engine {
	slices.SortFunc(networks, func(a, b EngineNetwork) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), b.Gateways-a.Gateways, cmp.Compare(a.Name, b.Name))
	})
	return Engine{Networks: networks}
}

// Find returns the network in which the container has any of the addresses, and its position. A
// network that the engine does not know has no name, and comes last.
func (e Engine) Find(addrs ...netip.Addr) (_ EngineNetwork, position int) {
	for i, n := range e.Networks {
		if slices.ContainsFunc(addrs, func(ip netip.Addr) bool { return slices.Contains(n.Addrs, ip) }) {
			return n, i
		}
	}
	return EngineNetwork{}, len(e.Networks)
}

// IsFirst reports whether the network with any of the addresses is the first, to which Docker gives the
// default route. It is true of every network while the order is unknown.
func (e Engine) IsFirst(addrs ...netip.Addr) bool {
	_, position := e.Find(addrs...)
	return position == 0
}

// IsTrivial reports whether there is neither an order of networks nor a link to take into account.
func (e Engine) IsTrivial() bool {
	return len(e.Networks) == 0 || len(e.Networks) == 1 && len(e.Networks[0].Links) == 0
}
