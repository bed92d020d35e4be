package datapath

import (
	"maps"
	"net/netip"
	"slices"
)

// mayKeep reports whether the kernel can have entries that want omits only for lack of records. If it has
// exactly those of the last incomplete Config, whatever is omitted since was known, and has been removed.
func (s *State) mayKeep(want *Config) bool {
	if s.applied == nil || len(s.applied.Incomplete) == 0 {
		return len(want.Incomplete) > 0
	}
	return !s.hasEntriesOf(s.applied)
}

// withKept returns c, flat, with the objects that the kernel has for the endpoints of unknown nodes. Every
// later step thus sees an ordinary Config, and removes whatever it lacks.
func (c *Config) withKept(have *State) *Config {
	all := *c.Flat()
	unlisted := Config{
		FDB:       stale(have.FDB, all.FDB, FDBEntry.Key, compareFDB),
		Neighbors: stale(have.Neighbors, all.Neighbors, Neighbor.Key, compareNeighbors),
		Routes:    unlistedHostRoutes(have, all.Routes),
		WGPeers:   stale(have.WGPeers, all.WGPeers, WGPeer.ID, compareWGPeers),
	}

	all.Tables = slices.Clone(all.Tables)
	var added Config
	unlistedVTEPs := map[NS]map[netip.Addr]bool{} // by underlay, which networks share
	for _, network := range c.Incomplete {
		k := findKept(network, &unlisted)
		added.FDB = append(added.FDB, k.fdb...)
		added.Neighbors = append(added.Neighbors, k.neighbors...)
		added.Routes = append(added.Routes, k.routes...)
		k.completeTables(&all)

		underlay := network.Device.VXLAN.Underlay
		if unlistedVTEPs[underlay] == nil {
			unlistedVTEPs[underlay] = map[netip.Addr]bool{}
		}
		maps.Copy(unlistedVTEPs[underlay], k.unlistedVTEPs)
	}

	// In an encrypted network, a VTEP is the address of a WireGuard peer.
	added.WGPeers = slices.DeleteFunc(unlisted.WGPeers, func(p WGPeer) bool { return !unlistedVTEPs[p.NS][p.Address] })
	toPeers := slices.DeleteFunc(unlisted.Routes, func(r Route) bool { return !unlistedVTEPs[r.NS][r.Prefix.Addr()] })

	all.FDB = append(slices.Clip(all.FDB), added.FDB...)
	all.Neighbors = append(slices.Clip(all.Neighbors), added.Neighbors...)
	all.Routes = slices.Concat(all.Routes, added.Routes, toPeers)
	all.WGPeers = slices.Concat(all.WGPeers, added.WGPeers)
	return &all
}

// unlistedHostRoutes returns the installed routes to single addresses that no wanted route replaces.
func unlistedHostRoutes(have *State, want []Route) []Route {
	taken := routeSlots(want)
	return slices.DeleteFunc(stale(have.Routes, want, Route.Key, compareRoutes), func(r Route) bool {
		return !r.Prefix.IsSingleIP() || taken[r.slot()]
	})
}

// kept holds what the kernel has, and a Config lacks, for the unknown nodes of one network.
type kept struct {
	IncompleteNetwork
	holders map[MAC]*UnknownNode // of each kept endpoint

	fdb           []FDBEntry
	neighbors     []Neighbor
	routes        []Route
	unlistedVTEPs map[netip.Addr]bool // of the nodes with LacksVTEP
}

// findKept selects a network's kept objects among the unlisted ones. The kernel records no owner, but an
// endpoint's neighbour entry has an address from its node's lease, and leads to its MAC and its VTEP.
func findKept(network IncompleteNetwork, unlisted *Config) kept {
	k := kept{IncompleteNetwork: network, holders: map[MAC]*UnknownNode{}, unlistedVTEPs: map[netip.Addr]bool{}}

	candidates, holderOf := map[MAC]*UnknownNode{}, network.Unknown.index()
	for i := range network.Unknown {
		if node := &network.Unknown[i]; node.LacksVTEP {
			candidates[node.Router] = node
		}
	}
	for _, n := range unlisted.Neighbors {
		if n.NS != network.Device.NS {
			continue
		}
		if node := holderOf(n.IP); node != nil {
			candidates[n.MAC] = node
		}
	}

	k.keepFDB(unlisted.FDB, candidates)
	k.keepAddrs(unlisted)
	return k
}

// keepFDB keeps the remote entries of the given MACs, and the flooding to their VTEPs.
func (k *kept) keepFDB(unlisted []FDBEntry, candidates map[MAC]*UnknownNode) {
	var floods []FDBEntry
	vteps := map[netip.Addr]bool{}
	for _, f := range unlisted {
		if f.At() != k.Device.Key() || !f.VTEP.IsValid() || f.VTEP == IncompleteVTEP {
			continue
		}

		f.Owner = k.Device.Owner
		if f.IsFlood() {
			floods = append(floods, f)
		} else if node := candidates[f.MAC]; node != nil {
			k.fdb, k.holders[f.MAC], vteps[f.VTEP] = append(k.fdb, f), node, true
			if node.LacksVTEP {
				k.unlistedVTEPs[f.VTEP] = true
			}
		}
	}

	if k.Device.Port.MulticastFlood {
		k.fdb = append(k.fdb, slices.DeleteFunc(floods, func(f FDBEntry) bool { return !vteps[f.VTEP] })...)
	}
}

// keepAddrs keeps the neighbour entries and routes for all addresses of the kept MACs.
func (k *kept) keepAddrs(unlisted *Config) {
	addrs := map[netip.Addr]bool{}
	for _, n := range unlisted.Neighbors {
		if n.NS == k.Device.NS && n.Link == k.Device.Master && k.holders[n.MAC] != nil {
			n.Owner = k.Device.Owner
			k.neighbors, addrs[n.IP] = append(k.neighbors, n), true
		}
	}

	for _, r := range unlisted.Routes {
		isUsed := len(k.Ports) > 0 || !r.Via.IsValid() // only the backends of ingress ports have a next hop
		if r.NS == k.Device.NS && addrs[r.Prefix.Addr()] && isUsed {
			r.Owner = k.Device.Owner
			k.routes = append(k.routes, r)
		}
	}
}
