package datapath

import (
	"net/netip"
	"slices"
)

// StaleFlows selects the conntrack entries that removed workloads have left in one namespace. The
// host's entries for the same outbound flows go with them (decision 118).
type StaleFlows struct {
	NS       NS
	Departed map[netip.Addr]Departure

	// Subnets selects the flows of all their addresses that are not InUse, if it is unknown who has left.
	Subnets []netip.Prefix
	InUse   map[netip.Addr]bool

	Uplinks []netip.Prefix // see Config.UplinkPools
}

// Departure says which flows of an address are stale. The zero value means all that it has opened.
type Departure struct {
	Inbound bool // also those that others have opened
	// KeepConnections spares the open connections, because they may be those of its next workload.
	KeepConnections bool
}

// IsVacant reports whether an address is in Subnets, and not in use.
func (s StaleFlows) IsVacant(a netip.Addr) bool { return AnyContains(s.Subnets, a) && !s.InUse[a] }

// AnyContains reports whether one of the prefixes contains an address.
func AnyContains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// UplinkPools returns the addresses by which the host knows the flows of the networks' namespaces.
func (c *Config) UplinkPools() []netip.Prefix {
	egressIPs, _ := TableIn[EgressIPs](c, NS{})
	return append([]netip.Prefix{c.Egress.Pool4, c.Egress.Pool6}, egressIPs.Pools...)
}

// FindStaleFlows returns the flows that the operations of a Diff make stale. Those of a reassigned address
// must be deleted before the operations. The others are deleted afterwards, when nothing can renew them.
func FindStaleFlows(have *State, want *Config, ops []Op) (reassigned, removed map[NS]StaleFlows) {
	f := staleFinder{have: have, want: want, routers: map[NS]router{}}
	reassigned, removed = map[NS]StaleFlows{}, map[NS]StaleFlows{}
	for _, op := range ops {
		switch op := op.(type) {
		case SetNeighbor:
			// Without a new FDB entry, the operation repairs a neighbour entry that someone has changed.
			old, existed := have.Neighbors[op.Key()]
			if existed && old.MAC != op.MAC && !op.Movable && addsMAC(ops, op.MAC) {
				f.addWorkload(reassigned, old, true)
			}
		case DelNeighbor:
			f.addWorkload(removed, op.Neighbor, false)
		case DelNamespace:
			f.addUplink(removed, op.NS())
		}
	}
	f.addMigrated(removed, ops)
	return reassigned, removed
}

// addMigrated adds the virtual machines that move to another node. They keep their neighbour entries.
func (f staleFinder) addMigrated(to map[NS]StaleFlows, ops []Op) {
	losesPort := map[NS]bool{}
	for _, op := range ops {
		switch op := op.(type) {
		case DelLink:
			losesPort[op.NS] = true
		case DelFDB:
			losesPort[op.NS] = losesPort[op.NS] || !op.VTEP.IsValid()
		}
	}

	nowRemote := map[FDBKey]bool{}
	for _, op := range ops {
		if set, ok := op.(SetFDB); ok && set.VTEP.IsValid() && losesPort[set.NS] {
			_, wasRemote := f.have.FDB[set.Key()]
			nowRemote[FDBKey{NS: set.NS, MAC: set.MAC}] = !wasRemote
		}
	}
	if len(nowRemote) == 0 {
		return
	}

	for _, n := range f.have.Neighbors {
		if nowRemote[FDBKey{NS: n.NS, MAC: n.MAC}] && !n.Movable {
			f.add(to, n.NS, n.IP, Departure{KeepConnections: true})
		}
	}
}

func addsMAC(ops []Op, mac MAC) bool {
	return slices.ContainsFunc(ops, func(op Op) bool {
		set, ok := op.(SetFDB)
		return ok && set.MAC == mac
	})
}

type staleFinder struct {
	have    *State
	want    *Config
	routers map[NS]router
}

// addWorkload adds the address of a neighbour entry, if its namespace can have flows for it.
func (f staleFinder) addWorkload(to map[NS]StaleFlows, n Neighbor, isReassigned bool) {
	r, known := f.routers[n.NS]
	if !known {
		r = routerIn(f.want, n.NS)
		f.routers[n.NS] = r
	}
	if n.Movable || !AnyContains(r.subnets, n.IP) {
		return
	}

	// The flows to a remote backend belong to its published port, which keeps them until their clients
	// have been reset.
	_, isRemote := f.have.FDB[FDBKey{NS: n.NS, Link: r.device, MAC: n.MAC}]
	switch {
	case !isRemote:
		f.add(to, n.NS, n.IP, Departure{Inbound: isReassigned || r.joinsSubnets || f.servesOtherNodes(n)})
	case r.isEgressGateway || r.joinsSubnets:
		f.add(to, n.NS, n.IP, Departure{KeepConnections: isReassigned})
	}
}

// servesOtherNodes reports whether ingress nodes may have forwarded clients to a local address.
func (f staleFinder) servesOtherNodes(n Neighbor) bool {
	published, _ := f.have.Tables[KeyOf(PublishedPorts{NS: n.NS})].(PublishedPorts)
	hasBackend := func(p PortForward) bool {
		return slices.ContainsFunc(p.To, func(b Backend) bool { return b.At.Addr() == n.IP })
	}
	return len(published.Ingress.Nodes) > 0 && slices.ContainsFunc(published.Services.Ports, hasBackend)
}

// addUplink adds the addresses behind which the host has seen the workloads of a namespace.
func (f staleFinder) addUplink(to map[NS]StaleFlows, ns NS) {
	for _, l := range f.have.Links {
		if l.NS != ns || l.Kind != Veth || l.Peer.NS != (NS{}) {
			continue
		}
		for _, n := range f.have.Neighbors {
			if n.At() == l.Peer.Key() {
				f.add(to, NS{}, n.IP, Departure{})
			}
		}
	}
}

func (f staleFinder) add(to map[NS]StaleFlows, ns NS, ip netip.Addr, d Departure) {
	if _, exists := to[ns]; !exists {
		to[ns] = StaleFlows{NS: ns, Departed: map[netip.Addr]Departure{}, Uplinks: f.want.UplinkPools()}
	}
	to[ns].Departed[ip] = d
}

// VacantFlows selects the flows of all addresses in a namespace that belong to no workload. It reports
// false while some workloads are unknown.
func VacantFlows(want *Config, ns NS) (StaleFlows, bool) {
	if slices.ContainsFunc(want.Incomplete, func(n IncompleteNetwork) bool { return n.Device.NS == ns }) {
		return StaleFlows{}, false
	}

	inUse := map[netip.Addr]bool{}
	for n := range want.AllNeighbors() {
		if n.NS == ns {
			inUse[n.IP] = true
		}
	}
	for _, a := range want.Addresses {
		if a.NS == ns {
			inUse[a.Prefix.Addr()] = true
		}
	}
	for _, guard := range want.SourceGuards { // a shared address may have no neighbour entry
		if guard.NS == ns {
			for _, ip := range guard.IPs {
				inUse[ip] = true
			}
		}
	}
	return StaleFlows{NS: ns, Subnets: routerIn(want, ns).subnets, InUse: inUse, Uplinks: want.UplinkPools()}, true
}

// router describes which flows a network's namespace tracks. It is zero if there are none.
type router struct {
	subnets []netip.Prefix
	device  string // the VXLAN device, if any

	joinsSubnets, isEgressGateway bool
}

func routerIn(c *Config, ns NS) (r router) {
	gateway, _ := TableIn[Gateway](c, ns)
	if !gateway.Forwards() {
		return r
	}

	hasFamily := map[int]bool{}
	for _, a := range c.Addresses {
		isSubnet := !a.Prefix.IsSingleIP() && !a.Prefix.Addr().IsLinkLocalUnicast()
		if a.NS == ns && a.Link != gateway.Uplink && isSubnet {
			family := a.Prefix.Addr().BitLen()
			r.joinsSubnets = r.joinsSubnets || hasFamily[family]
			r.subnets, hasFamily[family] = append(r.subnets, a.Prefix), true
		}
	}
	for i := range c.Links {
		if l := &c.Links[i]; l.Kind == VXLAN && l.NS == ns {
			r.device = l.Name
		}
	}

	published, _ := TableIn[PublishedPorts](c, ns)
	r.isEgressGateway = published.Ingress.Gateway
	return r
}
