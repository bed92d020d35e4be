package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// maxFailures limits the failed tests that one error describes.
const maxFailures = 5

// RunTests returns an error that describes the failed tests of p in the network. An allow entry
// passes if every port in its range is allowed, and a deny entry if none is. In both, "*" stands
// for a workload with any tags. isNode is as for [PartyAt]. An entry with the DNS name of one of the
// services must also hold for that service.
func RunTests(p *overlay.NetworkPolicy, n overlay.Network, isNode func(netip.Addr) bool, services ...overlay.ServiceSpec) error {
	names := namesOf(services)
	var failures []string
	for i, test := range p.Tests {
		failed, err := runTest(p, test, n, isNode, names)
		if err != nil {
			return overlay.Errorf(overlay.Invalid, "test %d: %w", i+1, err)
		}
		for _, failure := range failed {
			failures = append(failures, fmt.Sprintf("test %d: %s", i+1, failure))
		}
	}
	if len(failures) == 0 {
		return nil
	}

	if more := len(failures) - maxFailures; more > 0 {
		failures = append(failures[:maxFailures], fmt.Sprintf("and %d more", more))
	}
	return overlay.Errorf(overlay.Invalid,
		"the policy's tests failed: %s; fix the rules or the tests", strings.Join(failures, "; "))
}

// runTest describes each entry of the test that fails. It returns an error if the test is malformed.
func runTest(
	p *overlay.NetworkPolicy, test overlay.PolicyTest, n overlay.Network, isNode func(netip.Addr) bool, names serviceNames,
) (failures []string, err error) {
	source, err := parseSource(test.From)
	if err != nil {
		return nil, err
	}

	for i, entry := range slices.Concat(test.Allow, test.Deny) {
		target, port, err := parseTarget(source, entry)
		if err != nil {
			return nil, err
		}

		from, to := source.Party(n, isNode), target.Party(n, isNode)
		var problem string
		switch {
		case from.Kind != Workload && to.Kind != Workload:
			problem = "cannot be tested, because neither is a workload of the network"
		case i < len(test.Allow):
			from.TagsUnknown = source[0].Kind == overlay.SelectAny
			to.TagsUnknown = target[0].Kind == overlay.SelectAny
			problem = expectAllowed(p, from, to, port)
		default:
			from.anyTags = source[0].Kind == overlay.SelectAny
			to.anyTags = target[0].Kind == overlay.SelectAny
			problem = expectDenied(p, from, to, port)
		}
		if s := names.find(target[0].Name); problem == "" && target[0].Kind == overlay.SelectDNS && s != nil {
			problem = expectOfService(p, from, s, partiesBehind(s, n, isNode), port, i < len(test.Allow))
		}
		if problem != "" {
			failures = append(failures, fmt.Sprintf("%s to %s %s", test.From, entry, problem))
		}
	}
	return failures, nil
}

// overlappingPorts returns the rule's port ranges that overlap want.
func overlappingPorts(r overlay.PolicyRule, want overlay.PolicyPort) (spans []overlay.PortSpan) {
	if len(r.Ports) == 0 {
		return []overlay.PortSpan{{First: want.First, Last: want.Last}}
	}
	for _, p := range r.Ports {
		if p.Proto == want.Proto && p.First <= want.Last && want.First <= p.Last {
			spans = append(spans, overlay.PortSpan{First: p.First, Last: p.Last})
		}
	}
	return spans
}

func expectAllowed(p *overlay.NetworkPolicy, from, to Party, port overlay.PolicyPort) (problem string) {
	var spans []overlay.PortSpan
	for _, r := range p.Allow {
		if more := overlappingPorts(r, port); len(more) > 0 && Connects(r, from, to) {
			spans = append(spans, more...)
		}
	}

	allowed := overlay.PortList{}.With(spans...)
	switch {
	case len(allowed) == 0:
		return "should be allowed, but no rule allows it"
	case !allowed.Has(overlay.PortSpan{First: port.First, Last: port.Last}):
		return "should be allowed, but the rules allow only some of the ports"
	}
	return ""
}

func expectDenied(p *overlay.NetworkPolicy, from, to Party, port overlay.PolicyPort) (problem string) {
	for i, r := range p.Allow {
		if len(overlappingPorts(r, port)) > 0 && Connects(r, from, to) {
			return "should be denied, but " + RuleName(p, i+1) + " allows it"
		}
	}
	return ""
}

// expectOfService checks an entry against the parties behind the service that has its name.
func expectOfService(
	p *overlay.NetworkPolicy, from Party, s *overlay.ServiceSpec, behind []Party, port overlay.PolicyPort, allow bool,
) (problem string) {
	for _, to := range behind {
		if allow {
			problem = expectAllowed(p, from, to, portBehind(s, port))
		} else if s.IsExternal() { // the tags of backends are unknown
			problem = expectDenied(p, from, to, port)
		}
		if problem != "" {
			return fmt.Sprintf("%s (the name belongs to service %s, so the rules for %s apply)", problem, s.Name, describeBehind(s))
		}
	}
	return ""
}
