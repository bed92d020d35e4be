package policy

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Destinations indexes the selectors by which an enforced policy lets clients reach workloads.
type Destinations struct {
	enforced bool
	byTag    map[string][]destination // by the selector's first term
	others   []destination
}

// destination is one selector in the To of a rule.
type destination struct {
	selector overlay.Selector
	rule     *overlay.PolicyRule
}

// DestinationsOf returns the index for a policy, which may be nil.
func DestinationsOf(p *overlay.NetworkPolicy) Destinations {
	if !p.Enforced() {
		return Destinations{}
	}

	d := Destinations{enforced: true, byTag: map[string][]destination{}}
	for i := range p.Allow {
		for _, s := range p.Allow[i].To {
			to := destination{selector: s, rule: &p.Allow[i]}
			if s.Kind == overlay.SelectTag {
				d.byTag[s.Name] = append(d.byTag[s.Name], to)
			} else if s.CanMatchWorkload() {
				d.others = append(d.others, to)
			}
		}
	}
	return d
}

// CutsOff reports whether the policy drops every client's connections to a backend on all ports of its
// service. A rule counts even if no workload matches its source, because clients come and go.
func (d Destinations) CutsOff(backend *overlay.Record, service overlay.ServiceSpec) bool {
	if !d.enforced {
		return false
	}

	admits := func(to destination) bool {
		isSelected := func(a netip.Addr) bool {
			return Party{Kind: Workload, Tags: backend.Tags, IgnoredTags: backend.IgnoredTags, Addr: a}.Is(to.selector)
		}
		return slices.ContainsFunc(backend.IPs, isSelected) && hasPortOf(*to.rule, service)
	}
	for _, tag := range backend.Tags {
		if slices.ContainsFunc(d.byTag[tag], admits) {
			return false
		}
	}
	return !slices.ContainsFunc(d.others, admits)
}

// hasPortOf reports whether a rule covers a port to which the service forwards.
func hasPortOf(r overlay.PolicyRule, service overlay.ServiceSpec) bool {
	if len(service.Ports) == 0 { // it forwards all ports
		return len(r.Ports) == 0 ||
			slices.ContainsFunc(r.Ports, func(p overlay.PolicyPort) bool { return p.Proto != overlay.ProtoICMP })
	}

	isAllowed := func(p overlay.ServicePort) bool { return HasPort(r, p.Proto, p.Target) }
	isPartlyAllowed := func(p overlay.Publish) bool {
		targets := overlay.PolicyPort{Proto: p.Proto, First: p.Target, Last: p.Target + uint16(p.Size()-1)}
		return len(overlappingPorts(r, targets)) > 0
	}
	return slices.ContainsFunc(service.Ports, isAllowed) || slices.ContainsFunc(service.Publish, isPartlyAllowed)
}
