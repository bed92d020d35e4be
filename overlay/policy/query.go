package policy

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
)

// Query asks whether a connection is allowed. Each end is a workload's name or a [Subject]; the
// destination may also be a service or a bare DNS name.
type Query struct {
	from, to string
	port     overlay.PolicyPort
}

// Scope is a network in which the ends of a query are looked up.
type Scope struct {
	Network  overlay.NetworkRow
	Policy   *overlay.NetworkPolicy
	Services []overlay.ServiceRow  // of any network
	IsNode   func(netip.Addr) bool // see [PartyAt]
}

// Answer is the verdict for one pair of ends.
type Answer struct {
	Network, From, To string
	Verdict
	Reason string // see [Explain]
}

// ParseQuery parses a source, and a destination with its port.
func ParseQuery(source, destination string) (q Query, err error) {
	q.from = source
	if q.to, q.port, err = CutPort(destination); err != nil {
		return q, err
	}
	if q.port.First != q.port.Last {
		return q, overlay.Errorf(overlay.Invalid, "cannot check the port range %s; use one port", q.port)
	}
	if strings.Contains(q.from, ":") {
		_, err = parseSource(q.from)
	}
	if err == nil && strings.Contains(q.to, ":") {
		_, err = ParseSubject(q.to)
	}
	return q, err
}

// end is one meaning of a query's source or destination.
type end struct {
	Party
	label string
	addrs []netip.Addr // of a workload that exists
	port  uint16
	// named is the endpoint that the query names. It is nil for the backends of a service.
	named *overlay.Endpoint
}

func (e end) appendNamed(all []overlay.Endpoint) []overlay.Endpoint {
	if e.named == nil {
		return all
	}
	return append(all, *e.named)
}

// Check returns the verdict for each pair of ends that the query can mean. If it names only
// selectors, networks without a policy are skipped, unless there is only one. A name must not
// match several workloads.
func (q Query) Check(scopes []Scope) (answers []Answer, err error) {
	isKnown := slices.ContainsFunc(scopes, func(s Scope) bool { return len(s.destinations(q.to, q.port)) > 0 })
	if !isKnown && strings.Contains(q.to, ".") && !strings.ContainsAny(q.to, "/:") && !naming.IsInternal(q.to) {
		q.to = "dns:" + q.to
	}
	var hasSource, hasDestination bool
	var namedSources, namedDestinations []overlay.Endpoint
	for _, s := range scopes {
		sources, destinations := s.ends(q.from, 0), s.destinations(q.to, q.port)
		hasSource, hasDestination = hasSource || len(sources) > 0, hasDestination || len(destinations) > 0
		for _, from := range sources {
			for _, to := range destinations {
				if from.Kind != Workload && to.Kind != Workload ||
					s.Policy == nil && len(scopes) > 1 && len(from.addrs)+len(to.addrs) == 0 {
					continue
				}
				namedSources, namedDestinations = from.appendNamed(namedSources), to.appendNamed(namedDestinations)
				v := Evaluate(s.Policy, flowBetween(from, to, q.port.Proto))
				answers = append(answers, Answer{s.Network.Name, from.label, to.label, v, Explain(s.Policy, v)})
			}
		}
	}
	if err := cmp.Or(naming.CheckUnique(q.from, namedSources), naming.CheckUnique(q.to, namedDestinations)); err != nil {
		return nil, err
	}

	switch {
	case len(answers) > 0:
		return answers, nil
	case !hasSource:
		return nil, overlay.Errorf(overlay.NotFound, "source %.80q not found; use a workload from `heddle endpoint ls`, tag:NAME, an IP address, host or outside", q.from)
	case !hasDestination:
		return nil, overlay.Errorf(overlay.NotFound, "destination %.80q not found; use a workload, a service that has backends, tag:NAME, an IP address, a DNS name, host or outside", q.to)
	}
	return nil, overlay.Errorf(overlay.NotFound, "no network policy applies from %.80s to %.80s; one end must be a workload, and two workloads must share a network", q.from, q.to)
}

// flowBetween returns the flow over IPv4, unless an end has only an IPv6 address.
func flowBetween(from, to end, proto string) Flow {
	only6 := func(e end) bool { return e.Addr.Is6() || len(e.addrs) == 1 && e.addrs[0].Is6() }
	v6 := only6(from) || only6(to)
	party := func(e end) Party {
		if i := slices.IndexFunc(e.addrs, func(a netip.Addr) bool { return a.Is6() == v6 }); i >= 0 {
			e.Addr = e.addrs[i]
		}
		return e.Party
	}
	return Flow{From: party(from), To: party(to), Proto: proto, Port: to.port}
}

func parseAddr(ref string) netip.Addr {
	a, _ := netip.ParseAddr(strings.Trim(ref, "[]"))
	return a
}

// ends returns the workloads that ref names, or else the party that it describes.
func (s Scope) ends(ref string, port uint16) (out []end) {
	subject, err := ParseSubject(ref)
	addr := parseAddr(ref)
	if isSelector := err == nil && !addr.IsValid(); !isSelector {
		for _, e := range naming.Match(s.Network.Endpoints, ref) {
			w := workloadEnd(e, port)
			if w.named = &e; addr.IsValid() {
				w.addrs = []netip.Addr{addr}
			}
			out = append(out, w)
		}
	}
	if len(out) > 0 || err != nil {
		return out
	}
	var n overlay.Network
	for _, c := range s.Network.IPAM.Config {
		n.Subnets = append(n.Subnets, overlay.Subnet{Prefix: c.Subnet, Gateway: c.Gateway})
	}
	return []end{{Party: subject.Party(n, s.IsNode), label: ref, port: port}}
}

func workloadEnd(e overlay.Endpoint, port uint16) end {
	w := end{Party: Party{Kind: Workload, Tags: e.Tags}, label: naming.Label(e), port: port}
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			w.addrs = append(w.addrs, p.Addr())
		}
	}
	return w
}

// destinations is like ends, but replaces a service with its backends and their port, which is what
// the rules see.
func (s Scope) destinations(ref string, port overlay.PolicyPort) (out []end) {
	for _, service := range s.Services {
		if service.NetworkID != s.Network.ID || !naming.IsService(service, ref) {
			continue
		}
		target := port.First
		for _, p := range service.Ports {
			if port.Has(p.Proto, p.Port) {
				target = cmp.Or(p.Target, p.Port)
			}
		}
		for _, e := range s.Network.Endpoints {
			if slices.ContainsFunc(service.Backends, func(b overlay.BackendRow) bool { return b.Endpoint == e.ID }) {
				out = append(out, workloadEnd(e, target))
			}
		}
	}
	if len(out) == 0 {
		out = s.ends(ref, port.First)
	}
	for i, e := range out {
		out[i].label += ":" + overlay.PolicyPort{Proto: port.Proto, First: e.port, Last: e.port}.String()
	}
	return out
}
