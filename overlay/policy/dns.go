package policy

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// MayResolve reports whether the rules let a workload look up an external name. They do if a dns:
// selector matches the name, or if the workload may connect to any outside address anyway.
func MayResolve(p *overlay.NetworkPolicy, from Party, name string) bool {
	if p == nil {
		return true
	}

	matches := func(s overlay.Selector) bool {
		anyAddress := s.Kind == overlay.SelectOutside || (s.Kind == overlay.SelectCIDR && s.Prefix.Bits() == 0)
		return anyAddress || s.MatchesName(name)
	}
	return slices.ContainsFunc(p.Allow, func(r overlay.PolicyRule) bool {
		return slices.ContainsFunc(r.To, matches) && slices.ContainsFunc(r.From, from.Is)
	})
}

// NamesDNSPort reports whether a rule lists port 53/udp for traffic from a workload to something
// other than workloads. The workload is then meant to use a DNS server of its own choice.
func NamesDNSPort(p *overlay.NetworkPolicy, from Party) bool {
	dnsPort := overlay.PolicyPort{Proto: "udp", First: 53, Last: 53}
	isExternal := func(s overlay.Selector) bool {
		return s.Kind == overlay.SelectCIDR || s.Kind == overlay.SelectOutside || s.Kind == overlay.SelectHost
	}
	return slices.ContainsFunc(p.Allow, func(r overlay.PolicyRule) bool {
		return slices.Contains(r.Ports, dnsPort) &&
			slices.ContainsFunc(r.To, isExternal) && slices.ContainsFunc(r.From, from.Is)
	})
}

// NameGrant is a dns: selector together with the Private setting of its rule.
type NameGrant struct {
	Pattern string
	Private bool
}

// Covers reports whether the grant applies to an outside address.
func (g NameGrant) Covers(a netip.Addr) bool { return g.Private || !IsPrivate(a) }

// NameGrants returns the dns: selectors that match a name in the rules for a workload.
func NameGrants(p *overlay.NetworkPolicy, from Party, name string) (grants []NameGrant) {
	for _, r := range p.Allow {
		for _, s := range r.To {
			if !s.MatchesName(name) {
				continue
			}
			grant := NameGrant{Pattern: s.Name, Private: r.Private}
			if !slices.Contains(grants, grant) && slices.ContainsFunc(r.From, from.Is) {
				grants = append(grants, grant)
			}
		}
	}
	return grants
}
