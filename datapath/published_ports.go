package datapath

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
)

// PublishedPorts leads what comes to ports of a place further: from the host's published ports to
// the overlays' namespaces, and in such a namespace from there to backends. Key: NS.
//
// Its parts are separate, so that one may stay as it is while the other changes. Where both have a
// port, the workloads' counts.
type PublishedPorts struct {
	NS    NS
	Owner Owner
	// From is the link that it comes by; "" is any, and what the place's own programs send.
	From string
	// Bridge is the link by which it goes on, where Sources count; "" where there are none.
	Bridge    string
	Within    []netip.Prefix // all that it may lead to
	Workloads PortForwards   // ports of workloads of this node
	Services  PortForwards   // ports of services
	Callers   Callers

	// Partial says that Services may lack something: what stands of it stays.
	Partial bool
}

// At is the namespace.
func (e PublishedPorts) At() LinkKey { return LinkKey{NS: e.NS} }

// For is the owner.
func (e PublishedPorts) For() Owner   { return e.Owner }
func (PublishedPorts) object() string { return "entrance" }

// PortForwards are ports and what is behind them.
type PortForwards struct {
	Ports   []PortForward
	Sources []Source
	Kept    []Port // of the place's own programs, which new flows go to whatever Ports have
}

// PortForward is a port, or a range. Each family is translated by itself; of one in which no
// backend is used the port is not open.
type PortForward struct {
	Proto string     // "tcp", "udp" or "sctp"
	At    netip.Addr // zero: any address of the place's own; unspecified: any of that family
	Port  uint16
	// Count is that of a range: so many from Port on lead to as many from To's port on, which all
	// have. 0 is one.
	Count uint16
	To    []Backend
	// Hides says that Sources count also for backends on nodes that could see the client.
	Hides    bool
	ByClient bool      // the backend follows from the client's address, by AffinityList
	Allow    AllowFrom // of the host's, which has one backend
}

// AllowFrom is who may call a port of the host, besides its own programs.
type AllowFrom struct {
	Service string         // its ID, by which calls are counted
	From    []netip.Prefix // none is everybody
}

// AllowCounts is what was counted by the AllowFrom of a service.
type AllowCounts struct {
	Allowed uint64 // connections and UDP flows
	Denied  uint64 // packets
}

// last is the last port of a range.
func (p PortForward) last() uint16 { return p.Port + max(1, p.Count) - 1 }

// Backend is where a port forward leads, chosen by chance for each flow.
type Backend struct {
	At     netip.AddrPort
	Leaves bool // flows that stand go on, and no new ones come
	Weight int  // its share, against those of the others; 0 is 1
}

// Source is as whom those are seen who come to an address that answers others elsewhere.
type Source struct {
	Of netip.Addr
	As netip.Addr
}

// PublishedPortsState is which port forwards stand, by digest. "" is none.
type PublishedPortsState struct{ Workloads, Services, Callers string }

// publishedPorts is what a State has of them.
var publishedPorts = object{
	name:  "entrance",
	clone: func(to, from *State) { to.PublishedPorts = copied(from.PublishedPorts) },
	drift: func(believed, seen *State) uint64 {
		return differing(believed.PublishedPorts, seen.PublishedPorts,
			func(a, b PublishedPortsState) bool { return a == b })
	},
	lines: func(s *State) (out []string) {
		for ns, e := range s.PublishedPorts {
			out = append(out,
				fmt.Sprintf("entrance %s workloads %s services %s", ns, e.Workloads, e.Services))
			if e.Callers != "" {
				out = append(out, fmt.Sprintf("entrance %s callers %s", ns, e.Callers))
			}
		}
		return out
	},
}

// Altered stands as the digest of port forwards that are not as heddle wrote them.
const Altered = "altered"

// Digest names all that the rules depend on. "" is that of no port forwards.
func (e PublishedPorts) digest(p PortForwards) string {
	if len(p.Ports) == 0 && len(p.Sources) == 0 {
		return ""
	}
	h := sha256.New()
	fmt.Fprintln(h, e.From, e.Bridge)
	var b []byte
	for _, row := range p.Ports {
		fmt.Fprintln(h, row.Proto, row.At, row.Port, len(row.To))
		for _, to := range row.To { // thousands at each change, for which fmt is too slow
			b, _ = to.At.AppendBinary(b[:0])
			b = strconv.AppendBool(binary.AppendVarint(b, int64(to.Weight)), to.Leaves)
			h.Write(b)
		}
		if row.Count > 1 {
			fmt.Fprintln(h, row.Count)
		}
		if row.Hides || row.ByClient || len(row.Allow.From) > 0 {
			fmt.Fprintln(h, row.Hides, row.ByClient, row.Allow)
		}
	}
	if e.Callers.Device != "" {
		fmt.Fprintln(h, e.Callers.Device, e.Callers.Local)
	}
	if len(p.Kept) > 0 {
		fmt.Fprintln(h, p.Kept)
	}
	io.WriteString(h, fmt.Sprint(p.Sources))
	return fmt.Sprintf("%x", h.Sum(nil)[:8])
}

// State is what stands when the published ports do.
func (e PublishedPorts) State() PublishedPortsState {
	return PublishedPortsState{e.digest(e.Workloads), e.digest(e.Services), e.Callers.digest()}
}

// Leads is where a flow to a port is led, or may have been before: by new flows of the family, or
// by those that stand.
func (e PublishedPorts) Leads(proto string, to netip.AddrPort) (backends []Backend) {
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

// OnlyAdds says whether the ports differ from earlier ones by nothing that could end a flow: by
// further ports or backends, but for those of UDP, or by how new flows are shared out.
func (e PublishedPorts) OnlyAdds(was PublishedPorts) bool {
	return !was.Partial && !e.Partial && e.State() != was.State() &&
		e.Workloads.onlyAdds(was.Workloads) && e.Services.onlyAdds(was.Services)
}

func (p PortForwards) onlyAdds(was PortForwards) bool {
	type way struct {
		front Front
		count uint16
		to    netip.AddrPort
	}
	ways := func(of PortForwards) (all map[way]bool) { // true: new flows of UDP take it
		all = map[way]bool{}
		for _, f := range of.Ports {
			for _, b := range f.To {
				w := way{Front{f.At, f.Proto, f.Port}, f.Count, b.At}
				all[w] = f.Proto == "udp" && !b.Leaves
			}
		}
		return all
	}
	old := ways(was)
	for w, udp := range ways(p) {
		if udp && !old[w] {
			return false
		}
		delete(old, w)
	}
	return len(old) == 0 && slices.Equal(p.Kept, was.Kept)
}

// Keeps says whether new flows to a port go to a program of the place's own.
func (e PublishedPorts) Keeps(proto string, to netip.AddrPort) bool {
	return slices.ContainsFunc(e.Services.Kept, func(p Port) bool {
		return p.Proto == proto && p.Port == to.Port() && PortForward{At: p.At}.matches(to.Addr())
	})
}

// matches says whether packets to an address of the place's own take the port forward.
func (p PortForward) matches(a netip.Addr) bool {
	return !p.At.IsValid() || p.At == a || p.At.IsUnspecified() && p.At.Is4() == a.Is4()
}

func (e PublishedPorts) String() string {
	return fmt.Sprintf("entrance of %s with %d and %d ports", e.NS, len(e.Workloads.Ports),
		len(e.Services.Ports))
}

// addPublishedPorts writes what does not stand, when all that it leads to does.
func (d *differ) addPublishedPorts() {
	for _, e := range d.want.PublishedPorts {
		have, want := d.have.PublishedPorts[e.NS], e.State()
		keeps := e.Partial && have.Services != "" && have.Services != Altered
		if op := (SetPublishedPorts{
			e, have.Workloads != want.Workloads, have.Services != want.Services && !keeps,
		}); op.Workload || op.Service || have.Callers != want.Callers {
			d.do(op)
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
	for _, ns := range unwanted(have, want, func(ns NS) NS { return ns }, compareNS) {
		if !d.ending[ns] {
			d.do(DelPublishedPorts{PublishedPorts{NS: ns}})
		}
	}
}

// Port is a port that this host must be reached at.
type Port struct {
	Proto string // "tcp", "udp" or "sctp"
	Port  uint16

	// Where packets for it come in, as far as that is known: of what other addresses and links get
	// nobody speaks then.
	At   netip.Addr
	Link string
}

// SetPublishedPorts writes the port forwards of workloads, of services or of both, and ends flows
// that lead where none of them do. The rules for callers are written where they differ.
type SetPublishedPorts struct {
	PublishedPorts
	Workload, Service bool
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
	have.Callers = want.Callers
	s.PublishedPorts[o.NS] = have
	if have == (PublishedPortsState{}) {
		delete(s.PublishedPorts, o.NS)
	}
}

func (o SetPublishedPorts) found(s *State) string {
	_, there := s.PublishedPorts[o.NS]
	return foundRow(there, false, "rules of published ports differ")
}

// DelPublishedPorts removes all port forwards of a place.
type DelPublishedPorts struct{ PublishedPorts }

func (o DelPublishedPorts) String() string { return fmt.Sprintf("delete entrance of %s", o.NS) }

func (o DelPublishedPorts) apply(s *State)    { delete(s.PublishedPorts, o.NS) }
func (DelPublishedPorts) found(*State) string { return notWanted }
