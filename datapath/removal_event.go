package datapath

import "net/netip"

// RemovalEvent reports that an address or a route in the main table was removed or replaced. Unlike
// AddressEvent and RouteEvent, it does not name the link, because the links of a namespace that
// heddle did not create are not tracked. No later event supersedes it.
type RemovalEvent struct {
	NS     NS
	Kind   Removal
	Prefix netip.Prefix
	Metric int // only for RemovedRoute
}

// Removal is the kind of object in a RemovalEvent.
type Removal int

const (
	RemovedAddress Removal = iota
	RemovedSubnet          // the connected route of an address
	RemovedRoute
)

func (n RemovalEvent) Key() any { return n }

func (n RemovalEvent) matches(b *indexedState) bool {
	if b.removable == nil {
		b.removable = map[NS]map[RemovalEvent]bool{}
	}
	if b.removable[n.NS] == nil {
		b.removable[n.NS] = b.removalsIn(n.NS)
	}
	return !b.removable[n.NS][n]
}

// removalsIn returns the events that would contradict the cached state of a namespace.
func (s *State) removalsIn(ns NS) map[RemovalEvent]bool {
	all := map[RemovalEvent]bool{}
	for k := range s.Addresses {
		if k.NS == ns {
			all[RemovalEvent{NS: ns, Kind: RemovedAddress, Prefix: k.Prefix}] = true
			all[RemovalEvent{NS: ns, Kind: RemovedSubnet, Prefix: k.Prefix.Masked()}] = true
		}
	}
	for k, r := range s.Routes {
		if k.NS == ns && k.Mark == 0 && !r.Pinned {
			all[RemovalEvent{NS: ns, Kind: RemovedRoute, Prefix: k.Prefix, Metric: k.Metric}] = true
		}
	}
	return all
}
