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

	// An end without a colon may be the name of a workload, which only Check can look up.
	if strings.Contains(q.from, ":") {
		if _, err := parseSource(q.from); err != nil {
			return q, err
		}
	}
	if strings.Contains(q.to, ":") {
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
	// attachedHost is the endpoint's ID if the workload is an attached host. isImplied is set if the
	// query says only "host".
	attachedHost overlay.EndpointID
	isImplied    bool
}

// Check returns the verdict for each pair of ends that the query can mean. If it names only
// selectors, networks without a policy are skipped, unless there is only one.
func (q Query) Check(scopes []Scope) (answers []Answer, err error) {
	if q.isToExternalName(scopes) {
		q.to = "dns:" + q.to
	}

	var hasSource, hasDestination bool
	for _, s := range scopes {
		sources := s.ends(q.from, 0)
		destinations := s.destinations(q.to, q.port)
		hasSource = hasSource || len(sources) > 0
		hasDestination = hasDestination || len(destinations) > 0

		for _, from := range sources {
			for _, to := range destinations {
				hasWorkload := from.Kind == Workload || to.Kind == Workload
				onlySelectors := len(from.addrs)+len(to.addrs) == 0
				if !hasWorkload || (onlySelectors && s.Policy == nil && len(scopes) > 1) {
					continue
				}
				if from.isIrrelevantTo(to) || to.isIrrelevantTo(from) {
					continue
				}
				answers = append(answers, s.answer(from, to, q.port.Proto))
			}
		}
	}

	if len(answers) == 0 {
		return nil, q.errNoAnswer(hasSource, hasDestination)
	}
	return answers, nil
}

// isToExternalName reports whether the destination is a bare DNS name that no scope knows.
func (q Query) isToExternalName(scopes []Scope) bool {
	isKnown := slices.ContainsFunc(scopes, func(s Scope) bool {
		return len(s.destinations(q.to, q.port))+len(s.servicesNamed(q.to)) > 0
	})
	isDomainName := strings.Contains(q.to, ".") && !strings.ContainsAny(q.to, "/:")
	return !isKnown && isDomainName && !naming.IsInternal(q.to)
}

// errNoAnswer explains why the query matches no pair of ends.
func (q Query) errNoAnswer(hasSource, hasDestination bool) error {
	switch {
	case !hasSource:
		return overlay.Errorf(overlay.NotFound,
			"source %.80q not found; use a workload from `heddle endpoint ls`, tag:NAME, an IP address, host or outside",
			q.from)
	case !hasDestination:
		return overlay.Errorf(overlay.NotFound,
			"destination %.80q not found; use a workload, a service that has backends, tag:NAME, an IP address, a DNS name, host or outside",
			q.to)
	}
	return overlay.Errorf(overlay.NotFound,
		"no network policy applies from %.80s to %.80s; one end must be a workload, and two workloads must share a network",
		q.from, q.to)
}

// answer evaluates the scope's policy for one pair of ends.
func (s Scope) answer(from, to end, proto string) Answer {
	verdict := Evaluate(s.Policy, flowBetween(from, to, proto))
	reason := Explain(s.Policy, verdict)
	switch {
	case s.Policy != nil && from.attachedHost != "" && to.Kind != Workload:
		verdict, reason = Verdict{Allowed: true}, reasonOwnRoute
	case !verdict.Allowed && (from.attachedHost != "" || to.attachedHost != "") && UsesHost(s.Policy):
		reason += "; " + AttachedHostHint
	}

	return Answer{
		Network: s.Network.Name,
		From:    from.label,
		To:      to.label,
		Verdict: verdict,
		Reason:  reason,
	}
}

// flowBetween returns the flow over IPv4, unless an end has only an IPv6 address.
func flowBetween(from, to end, proto string) Flow {
	v6 := from.hasOnlyIPv6() || to.hasOnlyIPv6()
	return Flow{From: from.inFamily(v6), To: to.inFamily(v6), Proto: proto, Port: to.port}
}

func (e end) hasOnlyIPv6() bool { return e.Addr.Is6() || (len(e.addrs) == 1 && e.addrs[0].Is6()) }

// inFamily returns the end's party, with its address in one family if it has one.
func (e end) inFamily(v6 bool) Party {
	if i := slices.IndexFunc(e.addrs, func(a netip.Addr) bool { return a.Is6() == v6 }); i >= 0 {
		e.Addr = e.addrs[i]
	}
	return e.Party
}

// ends returns the workloads that ref names, or else the party that it describes.
func (s Scope) ends(ref string, port uint16) (out []end) {
	subject, err := ParseSubject(ref)
	addr, _ := netip.ParseAddr(strings.Trim(ref, "[]"))
	isSelector := err == nil && !addr.IsValid()
	if !isSelector {
		for _, e := range naming.MatchInNetworks(s.Network.Endpoints, ref, s.Network) {
			workload := workloadEnd(e, port)
			if addr.IsValid() {
				workload.addrs = []netip.Addr{addr}
			}
			out = append(out, workload)
		}
	}
	if len(out) > 0 || err != nil {
		return out
	}

	var n overlay.Network
	for _, c := range s.Network.IPAM.Config {
		n.Subnets = append(n.Subnets, overlay.Subnet{Prefix: c.Subnet, Gateway: c.Gateway})
	}
	out = []end{{Party: subject.Party(n, s.IsNode), label: ref, port: port}}
	if ref == string(overlay.SelectHost) && s.Policy != nil {
		out = append(out, s.attachedHosts(port)...)
	}
	return out
}

func workloadEnd(e overlay.Endpoint, port uint16) end {
	workload := end{Party: Party{Kind: Workload, Tags: e.Tags, IgnoredTags: e.IgnoredTags}, label: naming.Label(e), port: port}
	if e.Host {
		workload.attachedHost = e.ID
	}
	for _, p := range e.Addresses() {
		workload.addrs = append(workload.addrs, p.Addr())
	}
	return workload
}

// destinations is like ends, but replaces a service with its backends and their port, which is what
// the rules see.
func (s Scope) destinations(ref string, port overlay.PolicyPort) (out []end) {
	name, isDNSName := strings.CutPrefix(ref, "dns:")
	services := s.servicesNamed(name)
	isAlias := isDNSName && len(services) > 0 // no dns: rule applies to it
	for _, service := range services {
		out = append(out, s.backends(service, port)...)
		for _, a := range service.External {
			out = append(out, s.ends(a.String(), port.First)...)
		}
	}
	if len(out) == 0 && !isAlias {
		out = s.ends(ref, port.First)
	}

	for i, e := range out {
		out[i].label += ":" + overlay.PolicyPort{Proto: port.Proto, First: e.port, Last: e.port}.String()
		if isAlias {
			out[i].label += " (" + name + " is a name of service " + services[0].Name + ")"
		}
	}
	return out
}

func (s Scope) servicesNamed(ref string) []overlay.ServiceRow {
	isElsewhere := func(service overlay.ServiceRow) bool { return service.NetworkID != s.Network.ID }
	return naming.MatchServices(slices.DeleteFunc(slices.Clone(s.Services), isElsewhere), ref)
}

// backends returns a service's backends, with the port that the service forwards port to.
func (s Scope) backends(service overlay.ServiceRow, port overlay.PolicyPort) (out []end) {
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
	return out
}
