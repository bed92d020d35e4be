package datapath

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
)

// PublishedPorts holds the port forwards (DNAT) of one namespace. The host forwards published ports
// to the networks' namespaces, which forward them to backends. Key: NS.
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

	// Partial means that Services may be incomplete, so the existing service rules are kept.
	Partial bool
}

// At returns the key of its namespace.
func (e PublishedPorts) At() LinkKey { return LinkKey{NS: e.NS} }

// For returns the owner.
func (e PublishedPorts) For() Owner   { return e.Owner }
func (PublishedPorts) object() string { return "entrance" }

// PortForwards is a set of forwarded ports.
type PortForwards struct {
	Ports    []PortForward
	Sources  []SNAT
	Reserved []Port // ports of local processes, which take precedence over Ports for new flows
}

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

// last returns the last port of the range.
func (p PortForward) last() uint16 { return p.Port + max(1, p.Count) - 1 }

// Backend is a destination of a port forward, chosen at random for each flow.
type Backend struct {
	At       netip.AddrPort
	Draining bool // keeps established flows, and gets no new ones
	Weight   int  // relative share of new flows; 0 means 1
}

// SNAT is a source NAT rule: connections to Backend get the address Source, because the backend
// would otherwise route its replies elsewhere.
type SNAT struct {
	Backend netip.Addr
	Source  netip.Addr
}

// PublishedPortsState holds the digests of the installed port forwards. "" means none.
type PublishedPortsState struct{ Workloads, Services, Ingress string }

// publishedPorts is the object kind for State.PublishedPorts.
var publishedPorts = object{
	name:  "entrance",
	clone: func(to, from *State) { to.PublishedPorts = cloneMap(from.PublishedPorts) },
	drift: func(cached, observed *State) uint64 {
		return differing(cached.PublishedPorts, observed.PublishedPorts,
			func(a, b PublishedPortsState) bool { return a == b })
	},
	lines: func(s *State) (out []string) {
		for ns, e := range s.PublishedPorts {
			out = append(out,
				fmt.Sprintf("entrance %s workloads %s services %s", ns, e.Workloads, e.Services))
			if e.Ingress != "" {
				out = append(out, fmt.Sprintf("entrance %s callers %s", ns, e.Ingress))
			}
		}
		return out
	},
}

// Altered replaces the digest of port forwards that another process has modified.
const Altered = "altered"

// digest returns a hash of everything that the rules for p depend on, or "" if p is empty. It
// matches the digest of earlier releases, so that an upgrade leaves their tables in place.
func (e PublishedPorts) digest(p PortForwards) string {
	if len(p.Ports) == 0 && len(p.Sources) == 0 {
		return ""
	}
	// There may be thousands of ports and backends, for which fmt is too slow.
	h := sha256.New()
	b := fmt.Appendln(nil, e.From, e.Bridge)
	for _, row := range p.Ports {
		b = appendAddr(append(append(b, row.Proto...), ' '), row.At)
		b = strconv.AppendInt(append(b, ' '), int64(row.Port), 10)
		b = append(strconv.AppendInt(append(b, ' '), int64(len(row.To)), 10), '\n')
		for _, to := range row.To {
			b, _ = to.At.AppendBinary(b)
			b = strconv.AppendBool(binary.AppendVarint(b, int64(to.Weight)), to.Draining)
		}
		if row.Count > 1 {
			b = fmt.Appendln(b, row.Count)
		}
		if row.ForceSNAT || row.ByClient || len(row.Allow.From) > 0 {
			b = fmt.Appendln(b, row.ForceSNAT, row.ByClient, row.Allow)
		}
		h.Write(b)
		b = b[:0]
	}
	if e.Ingress.Device != "" {
		b = fmt.Appendln(b, e.Ingress.Device, e.Ingress.Local)
	}
	if len(p.Reserved) > 0 {
		b = fmt.Appendln(b, p.Reserved)
	}
	h.Write(fmt.Append(b, p.Sources))
	return fmt.Sprintf("%x", h.Sum(nil)[:8])
}

// appendAddr appends the result of a.String.
func appendAddr(b []byte, a netip.Addr) []byte {
	if !a.IsValid() {
		return append(b, a.String()...)
	}
	return a.AppendTo(b)
}

// Equal reports whether two namespaces have the same port forwards, in the same order.
func (e PublishedPorts) Equal(o PublishedPorts) bool {
	return e.NS == o.NS && e.Owner == o.Owner && e.From == o.From && e.Bridge == o.Bridge &&
		e.Partial == o.Partial && slices.Equal(e.BackendPrefixes, o.BackendPrefixes) &&
		e.Workloads.equal(o.Workloads) && e.Services.equal(o.Services) && e.Ingress.equal(o.Ingress)
}

func (p PortForwards) equal(o PortForwards) bool {
	return slices.EqualFunc(p.Ports, o.Ports, PortForward.Equal) &&
		slices.Equal(p.Sources, o.Sources) && slices.Equal(p.Reserved, o.Reserved)
}

// State returns the state that is observed once e is installed.
func (e PublishedPorts) State() PublishedPortsState {
	return PublishedPortsState{e.digest(e.Workloads), e.digest(e.Services), e.Ingress.digest()}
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
// additional ports or backends other than for UDP, or a different distribution of new flows.
func (e PublishedPorts) OnlyAdds(prev PublishedPorts) bool {
	return !prev.Partial && !e.Partial && !e.Equal(prev) &&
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
				w := mapping{Frontend{f.At, f.Proto, f.Port}, f.Count, b.At}
				all[w] = f.Proto == "udp" && !b.Draining
			}
		}
		return all
	}
	before, next := withoutCommon(prev.Ports, p.Ports, PortForward.Equal)
	old := mappings(before)
	for w, udp := range mappings(next) {
		if udp && !old[w] {
			return false
		}
		delete(old, w)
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

func (e PublishedPorts) String() string {
	return fmt.Sprintf("entrance of %s with %d and %d ports", e.NS, len(e.Workloads.Ports),
		len(e.Services.Ports))
}

// addPublishedPorts writes the port forwards that differ. It runs after their destinations have
// been set up.
func (d *differ) addPublishedPorts() {
	for _, e := range d.want.PublishedPorts {
		have, want := d.have.PublishedPorts[e.NS], e.State()
		keepServices := e.Partial && have.Services != "" && have.Services != Altered
		if op := (SetPublishedPorts{
			e, have.Workloads != want.Workloads, have.Services != want.Services && !keepServices,
			have.Ingress != want.Ingress,
		}); op.Workload || op.Service || op.Ingress {
			d.emit(op)
		}
	}
}

func (d *differ) delPublishedPorts() {
	have := make(map[NS]NS, len(d.have.PublishedPorts))
	for ns := range d.have.PublishedPorts {
		have[ns] = ns
	}
	want := make([]NS, 0, len(d.want.PublishedPorts))
	for _, e := range d.want.PublishedPorts {
		want = append(want, e.NS)
	}
	for _, ns := range stale(have, want, func(ns NS) NS { return ns }, compareNS) {
		if !d.removedNS[ns] {
			d.emit(DelPublishedPorts{PublishedPorts{NS: ns}})
		}
	}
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

// SetPublishedPorts writes the selected parts: the port forwards of workloads, those of services,
// and the rules for ingress nodes. It terminates flows to backends that are no longer listed.
type SetPublishedPorts struct {
	PublishedPorts
	Workload, Service, Ingress bool
}

func (o SetPublishedPorts) String() string { return "set " + o.PublishedPorts.String() }

func (o SetPublishedPorts) apply(s *State) {
	have, want := s.PublishedPorts[o.NS], o.State()
	if o.Workload {
		have.Workloads = want.Workloads
	}
	if o.Service {
		have.Services = want.Services
	}
	if o.Ingress {
		have.Ingress = want.Ingress
	}
	s.PublishedPorts[o.NS] = have
	if have == (PublishedPortsState{}) {
		delete(s.PublishedPorts, o.NS)
	}
}

func (o SetPublishedPorts) describeObserved(s *State) string {
	_, exists := s.PublishedPorts[o.NS]
	return describeRow(exists, false, "rules of published ports differ")
}

// DelPublishedPorts removes all port forwards of a namespace.
type DelPublishedPorts struct{ PublishedPorts }

func (o DelPublishedPorts) String() string { return fmt.Sprintf("delete entrance of %s", o.NS) }

func (o DelPublishedPorts) apply(s *State)               { delete(s.PublishedPorts, o.NS) }
func (DelPublishedPorts) describeObserved(*State) string { return notWanted }
