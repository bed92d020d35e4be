// Package policy parses, formats, compares and evaluates network policies. It is pure: package
// overlay defines the document, the managers store it, and the datapath enforces it.
package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// PartyKind says where one end of a connection is, relative to a network.
type PartyKind string

const (
	Workload  PartyKind = "workload"   // an endpoint of the network
	Host      PartyKind = "host"       // see [overlay.SelectHost]
	Outside   PartyKind = "outside"    // see [overlay.SelectOutside]
	LinkLocal PartyKind = "link-local" // any other link-local address; only a CIDR matches it
)

// Party is one end of a connection, after a virtual IP or published port is translated to a backend.
type Party struct {
	Kind PartyKind
	Tags []string   // of a workload; only those that its node may assign
	Addr netip.Addr // zero if unknown
	// IgnoredTags are those that the workload's node may not assign. They count only for exclusions.
	IgnoredTags []string
	// TagsUnknown is set if the workload may have other tags, so that it matches no selector that
	// excludes one.
	TagsUnknown bool
	// Within is used if Addr is unknown. A CIDR matches if it contains one of these prefixes.
	Within []netip.Prefix
	// Names are the DNS names from which the source resolved an outside destination.
	Names []string

	anyTags bool // the workload has whichever tags a selector asks for
}

// Flow is a new connection, or the first packet of a UDP or ICMP exchange.
type Flow struct {
	From, To Party
	Proto    string // "tcp", "udp", "sctp", "icmp", or any other name for other protocols
	Port     uint16 // destination port
}

// Verdict is the result of evaluating a flow. It does not depend on the policy's mode.
type Verdict struct {
	Allowed bool
	// Rule is the number, from 1, of the first rule that allows the flow. It is 0 if the flow is
	// denied, or if no policy applies to it.
	Rule int
}

// Evaluate returns the verdict of p for the flow. Everything is allowed if p is nil or neither end
// is a workload.
func Evaluate(p *overlay.NetworkPolicy, f Flow) Verdict {
	if p == nil || (f.From.Kind != Workload && f.To.Kind != Workload) {
		return Verdict{Allowed: true}
	}
	for i, r := range p.Allow {
		if HasPort(r, f.Proto, f.Port) && Connects(r, f.From, f.To) {
			return Verdict{Allowed: true, Rule: i + 1}
		}
	}
	return Verdict{}
}

// HasPort reports whether the rule covers the protocol and destination port.
func HasPort(r overlay.PolicyRule, proto string, port uint16) bool {
	return len(r.Ports) == 0 ||
		slices.ContainsFunc(r.Ports, func(p overlay.PolicyPort) bool { return p.Has(proto, port) })
}

// Connects reports whether the rule's selectors match the source and the destination.
func Connects(r overlay.PolicyRule, from, to Party) bool {
	if !slices.ContainsFunc(r.From, from.Is) {
		return false
	}
	if !r.Private && IsPrivate(to.Addr) {
		to.Names = nil // no dns: selector of this rule may match
	}
	return slices.ContainsFunc(r.To, to.Is)
}

// Is reports whether the selector matches the party.
func (p Party) Is(s overlay.Selector) bool {
	if !p.matchesTerm(s) {
		return false
	}
	if !s.HasConditions() {
		return true
	}
	if p.Addr.IsValid() || len(p.Within) <= 1 {
		return p.meetsConditions(s)
	}

	// All terms must hold for the same prefix.
	for i := range p.Within {
		narrowed := p
		narrowed.Within = p.Within[i : i+1]
		if narrowed.Is(s) {
			return true
		}
	}
	return false
}

func (p Party) meetsConditions(s overlay.Selector) bool {
	for c := range s.Conditions() {
		holds := p.matchesTerm(c.Term) != c.Excluded
		if c.Excluded && c.Term.Kind == overlay.SelectTag {
			mayHaveTag := p.TagsUnknown || slices.Contains(p.IgnoredTags, c.Term.Name)
			holds = p.anyTags || (holds && !mayHaveTag)
		}
		if !holds {
			return false
		}
	}
	return true
}

// matchesTerm reports whether the selector's first term matches the party.
func (p Party) matchesTerm(s overlay.Selector) bool {
	switch s.Kind {
	case overlay.SelectAny:
		return p.Kind == Workload
	case overlay.SelectTag:
		return p.Kind == Workload && (p.anyTags || slices.Contains(p.Tags, s.Name))
	case overlay.SelectHost:
		return p.Kind == Host
	case overlay.SelectOutside:
		return p.Kind == Outside
	case overlay.SelectDNS:
		return p.Kind == Outside && slices.ContainsFunc(p.Names, s.MatchesName)
	case overlay.SelectCIDR:
		if p.Addr.IsValid() {
			return s.Prefix.Contains(p.Addr)
		}
		return slices.ContainsFunc(p.Within, func(within netip.Prefix) bool {
			return s.Prefix.Bits() <= within.Bits() && s.Prefix.Contains(within.Addr())
		})
	}
	return false
}

var thisNetwork = netip.MustParsePrefix("0.0.0.0/8") // RFC 791

// IsPrivate reports whether a is an address that a DNS name opens only in a rule with Private set.
func IsPrivate(a netip.Addr) bool {
	return a.IsValid() && (!overlay.IsPublic(a) || thisNetwork.Contains(a.Unmap()))
}

// PartyAt returns the party that has the address, without tags or names. isNode reports whether an
// address belongs to a node or is a floating IP; it may be nil.
func PartyAt(n overlay.Network, a netip.Addr, isNode func(netip.Addr) bool) Party {
	p := Party{Kind: Outside, Addr: a}
	subnet, inside := n.SubnetOf(a)
	switch {
	case inside && a != subnet.Gateway:
		p.Kind = Workload
	case inside, isNode != nil && isNode(a):
		p.Kind = Host
	case a.IsLinkLocalUnicast():
		p.Kind = LinkLocal
	}
	return p
}

// RuleName names the rule with the given number, as in `rule 3` or `rule 3 "database"`.
func RuleName(p *overlay.NetworkPolicy, number int) string {
	if name := p.Allow[number-1].Name; name != "" {
		return fmt.Sprintf("rule %d %q", number, name)
	}
	return fmt.Sprintf("rule %d", number)
}

// DescribeRule returns the rule on one line, as in "from tag:web to tag:db on 5432/tcp".
func DescribeRule(r overlay.PolicyRule) string {
	ports := "all protocols"
	if len(r.Ports) > 0 {
		ports = strings.Join(toStrings(r.Ports), ", ")
	}
	if r.Private {
		ports += " (private addresses too)"
	}

	return fmt.Sprintf("from %s to %s on %s", describeSelectors(r.From), describeSelectors(r.To), ports)
}

// describeSelectors returns one side of a rule. Commas would be ambiguous next to conditions.
func describeSelectors(list []overlay.Selector) string {
	separator := ", "
	if slices.ContainsFunc(list, overlay.Selector.HasConditions) {
		separator = " or "
	}
	return strings.Join(toStrings(list), separator)
}

// Explain returns a verdict of p as a phrase that names the deciding rule.
func Explain(p *overlay.NetworkPolicy, v Verdict) string {
	switch {
	case p == nil:
		return "allowed: the network has no policy"
	case v.Rule > 0:
		return fmt.Sprintf("allowed by %s: %s", RuleName(p, v.Rule), DescribeRule(p.Allow[v.Rule-1]))
	case v.Allowed:
		return "allowed: the policy does not apply, because neither end is a workload of the network"
	case p.Enforced():
		return "denied: no rule allows it"
	}
	return "would be denied: no rule allows it, but the policy is in audit mode"
}

func toStrings[T fmt.Stringer](list []T) []string {
	out := make([]string, len(list))
	for i, v := range list {
		out[i] = v.String()
	}
	return out
}
