package policy

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
)

// serviceNames holds a network's services by their DNS names. heddle answers those names itself, so a dns:
// rule opens no address for them.
type serviceNames map[string]*overlay.ServiceSpec

func namesOf(services []overlay.ServiceSpec) serviceNames {
	names := serviceNames{}
	for i, s := range services {
		for _, name := range s.DNSNames() {
			names[name] = &services[i]
		}
	}
	return names
}

// find returns the service that a name resolves to, or nil.
func (names serviceNames) find(name string) *overlay.ServiceSpec {
	s := names[name]
	for wildcard := range naming.Wildcards(name) {
		s = cmp.Or(s, names[wildcard])
	}
	return s
}

// matching returns the names that a selector matches and that resolve to a service.
func (names serviceNames) matching(s overlay.Selector) (matches []string) {
	if s.Kind != overlay.SelectDNS {
		return nil
	}
	if names.find(s.Name) != nil {
		matches = append(matches, s.Name)
	}
	if !overlay.IsWildcard(s.Name) {
		return matches
	}

	for name := range names {
		if name != s.Name && s.MatchesName(name) {
			matches = append(matches, name)
		}
	}
	return matches
}

// partiesBehind returns what the rules see of a service: its external addresses, or else a backend with
// whichever tags a rule asks for.
func partiesBehind(s *overlay.ServiceSpec, n overlay.Network, isNode func(netip.Addr) bool) (parties []Party) {
	for _, a := range s.External {
		parties = append(parties, PartyAt(n, a, isNode))
	}
	if s.IsExternal() {
		return parties
	}

	backend := Subject{{Kind: overlay.SelectAny}}.Party(n, nil)
	backend.anyTags = true
	return []Party{backend}
}

// portBehind returns the port to which a service forwards a single port.
func portBehind(s *overlay.ServiceSpec, port overlay.PolicyPort) overlay.PolicyPort {
	for _, p := range s.Ports {
		if port.First == port.Last && port.Has(p.Proto, p.Port) && p.Target != 0 {
			return overlay.PolicyPort{Proto: port.Proto, First: p.Target, Last: p.Target}
		}
	}
	return port
}

func describeBehind(s *overlay.ServiceSpec) string {
	if s.IsExternal() {
		return overlay.Several(toStrings(s.External))
	}
	return "its backends"
}

// AliasWarnings describes the names that the network's policy allows with dns: rules, but that resolve to
// one of its services, which no rule opens instead. isNode is as for [PartyAt].
func AliasWarnings(n overlay.Network, services []overlay.ServiceSpec, isNode func(netip.Addr) bool) (warnings []string) {
	if n.Policy == nil {
		return nil
	}

	names := namesOf(services)
	denied := map[string][]string{} // by service
	for _, r := range n.Policy.Allow {
		for _, to := range r.To {
			for _, name := range names.matching(to) {
				if s := names.find(name); !opensService(n, r, s, isNode) {
					denied[s.Name] = append(denied[s.Name], "dns:"+name)
				}
			}
		}
	}

	for _, service := range slices.Sorted(maps.Keys(denied)) {
		slices.Sort(denied[service])
		warnings = append(warnings, fmt.Sprintf(
			"the policy of network %s does not allow %s, because a dns: rule does not apply to a name of service %s; add a rule to %s, or remove the alias",
			n.Name, overlay.Several(slices.Compact(denied[service])), service, describeBehind(names[strings.ToLower(service)])))
	}
	return warnings
}

// opensService reports whether the policy lets each source of a rule reach a service on one of the rule's ports.
func opensService(n overlay.Network, r overlay.PolicyRule, s *overlay.ServiceSpec, isNode func(netip.Addr) bool) bool {
	for _, to := range partiesBehind(s, n, isNode) {
		var sources []overlay.Selector
		for _, other := range n.Policy.Allow {
			hasPort := func(port overlay.PolicyPort) bool { return len(overlappingPorts(other, portBehind(s, port))) > 0 }
			if (len(r.Ports) == 0 || slices.ContainsFunc(r.Ports, hasPort)) && slices.ContainsFunc(other.To, to.Is) {
				sources = append(sources, other.From...)
			}
		}

		for _, from := range r.From {
			isAdmitted := slices.Contains(sources, from) || slices.ContainsFunc(sources, Subject{from}.Party(n, isNode).Is)
			if from.CanMatchWorkload() && !isAdmitted {
				return false
			}
		}
	}
	return true
}
