package datapath

import (
	"net/netip"
	"slices"
)

// PublishedPorts holds the port forwards (DNAT) of one namespace. The host forwards published ports
// to the networks' namespaces, which forward them to backends.
//
// Workload and service ports are separate, so that either can change without rewriting the other.
// If both have a port, Workloads takes precedence.
type PublishedPorts struct {
	NS    NS
	Owner Owner
	// From is the input interface. "" matches any interface, and locally generated traffic.
	From string
	// Bridge is the output interface on which Sources apply, or "" if there are none.
	Bridge          string
	BackendPrefixes []netip.Prefix // covers every possible backend
	Workloads       PortForwards   // ports of workloads of this node
	Services        PortForwards   // ports of services
	Ingress         IngressNodes
}

func (e PublishedPorts) At() LinkKey   { return LinkKey{NS: e.NS} }
func (e PublishedPorts) For() Owner    { return e.Owner }
func (PublishedPorts) Kind() TableKind { return TableKind{"published ports", "entrance", AfterRoutes} }

func (e PublishedPorts) equal(other Table) bool { return e.Equal(other.(PublishedPorts)) }

func (e PublishedPorts) isEmpty() bool {
	return e.Workloads.IsEmpty() && e.Services.IsEmpty() && len(e.Ingress.Nodes) == 0
}

// PortForwards is a set of forwarded ports.
type PortForwards struct {
	Ports    []PortForward
	Sources  []SNAT
	Reserved []Port // ports of local processes, which take precedence over Ports for new flows
}

// IsEmpty reports whether there is nothing to translate.
func (p PortForwards) IsEmpty() bool { return len(p.Ports) == 0 && len(p.Sources) == 0 }

// PortForward forwards a port or port range. Each address family is translated separately, and the
// port is closed in a family that has no active backend.
type PortForward struct {
	Proto string     // "tcp", "udp" or "sctp"
	At    netip.Addr // zero: any local address; unspecified: any local address of that family
	Port  uint16
	// Count is the length of the range; 0 means 1. The ports from Port map to as many from the
	// backend's port, which must be the same for all backends.
	Count uint16
	To    []Backend
	// ForceSNAT applies Sources even to backends on nodes that could be given the client's source
	// IP.
	ForceSNAT bool
	ByClient  bool      // choose the backend by client address; see AffinityList
	Allow     AllowFrom // only for a forward on the host, which has one backend
}

// AllowFrom is the source allowlist of a host port. Local processes are always allowed.
type AllowFrom struct {
	Service string         // the service ID, under which traffic is counted
	From    []netip.Prefix // empty allows every source
}

// AllowCounts holds the counters of a service's source allowlist.
type AllowCounts struct {
	Allowed uint64 // connections and UDP flows
	Denied  uint64 // packets
}

// Equal reports whether two port forwards are the same.
func (p PortForward) Equal(o PortForward) bool {
	return p.Proto == o.Proto && p.At == o.At && p.Port == o.Port && p.Count == o.Count &&
		p.ForceSNAT == o.ForceSNAT && p.ByClient == o.ByClient && slices.Equal(p.To, o.To) &&
		p.Allow.Service == o.Allow.Service && slices.Equal(p.Allow.From, o.Allow.From)
}

func (p PortForward) frontend() Frontend { return Frontend{p.At, p.Proto, p.Port} }

// last returns the last port of the range.
func (p PortForward) last() uint16 { return p.Port + max(1, p.Count) - 1 }

// Backend is a destination of a port forward, chosen at random for each flow.
type Backend struct {
	At       netip.AddrPort
	Draining bool // keeps established flows, and gets no new ones
	Weight   int  // relative share of new flows; 0 means 1
	// Kept marks a draining backend on an unknown node, which stays active if the installed rules use it.
	Kept bool
}

// SNAT is a source NAT rule: connections to Backend get the address Source, because the backend
// would otherwise route its replies elsewhere.
type SNAT struct {
	Backend netip.Addr
	Source  netip.Addr
	NS      NS // of a local backend
}

// Equal reports whether two namespaces have the same port forwards, in the same order.
func (e PublishedPorts) Equal(o PublishedPorts) bool {
	return e.NS == o.NS && e.Owner == o.Owner && e.From == o.From && e.Bridge == o.Bridge &&
		slices.Equal(e.BackendPrefixes, o.BackendPrefixes) &&
		e.Workloads.equal(o.Workloads) && e.Services.equal(o.Services) && e.Ingress.equal(o.Ingress)
}

func (p PortForwards) equal(o PortForwards) bool {
	return slices.EqualFunc(p.Ports, o.Ports, PortForward.Equal) &&
		slices.Equal(p.Sources, o.Sources) && slices.Equal(p.Reserved, o.Reserved)
}

// BackendsFor returns the active and draining backends of the given destination.
func (e PublishedPorts) BackendsFor(proto string, to netip.AddrPort) (backends []Backend) {
	for _, p := range []PortForwards{e.Workloads, e.Services} {
		for _, row := range p.Ports {
			if row.Proto != proto || to.Port() < row.Port || to.Port() > row.last() ||
				!row.matches(to.Addr()) {
				continue
			}
			for _, b := range row.To {
				b.At = netip.AddrPortFrom(b.At.Addr(), b.At.Port()+to.Port()-row.Port)
				backends = append(backends, b)
			}
		}
	}
	return backends
}

// OnlyAdds reports whether e differs from prev, but only in ways that cannot terminate a flow:
// additional ports or backends other than for UDP, or a different distribution of new flows. A new SNAT
// of a local backend can, because its default route may have moved.
func (e PublishedPorts) OnlyAdds(prev PublishedPorts) bool {
	addsSNAT := slices.ContainsFunc(e.Workloads.Sources, func(s SNAT) bool { return !slices.Contains(prev.Workloads.Sources, s) })
	return !e.Equal(prev) && !addsSNAT && e.Ingress.keepsAllOf(prev.Ingress) &&
		e.Workloads.onlyAdds(prev.Workloads) && e.Services.onlyAdds(prev.Services)
}

func (p PortForwards) onlyAdds(prev PortForwards) bool {
	type mapping struct {
		front Frontend
		count uint16
		to    netip.AddrPort
	}
	mappings := func(of []PortForward) (all map[mapping]bool) { // true if new UDP flows use the mapping
		all = map[mapping]bool{}
		for _, f := range of {
			for _, b := range f.To {
				m := mapping{Frontend{f.At, f.Proto, f.Port}, f.Count, b.At}
				all[m] = f.Proto == "udp" && !b.Draining
			}
		}
		return all
	}

	before, next := withoutCommonFunc(prev.Ports, p.Ports, PortForward.Equal)
	old := mappings(before)
	for m, takesNewUDP := range mappings(next) {
		if takesNewUDP && !old[m] {
			return false
		}
		delete(old, m)
	}
	return len(old) == 0 && slices.Equal(p.Reserved, prev.Reserved)
}

// IsReserved reports whether new flows to the destination go to a local process.
func (e PublishedPorts) IsReserved(proto string, to netip.AddrPort) bool {
	return slices.ContainsFunc(e.Services.Reserved, func(p Port) bool {
		return p.Proto == proto && p.Port == to.Port() && PortForward{At: p.At}.matches(to.Addr())
	})
}

// matches reports whether the port forward applies to the local address a.
func (p PortForward) matches(a netip.Addr) bool {
	return !p.At.IsValid() || p.At == a || p.At.IsUnspecified() && p.At.Is4() == a.Is4()
}

// Port is a port on which this host must be reachable.
type Port struct {
	Proto string // "tcp", "udp" or "sctp"
	Port  uint16

	// At and Link are the address and interface on which its packets arrive, if known. They
	// restrict the port to that address and interface.
	At   netip.Addr
	Link string
}
