package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Subject describes one end of a connection without naming a workload. It is one selector, or
// several tags of one workload. A CIDR must be a single address, and a DNS name has no wildcard.
type Subject []overlay.Selector

// ParseSubject parses "tag:web", "tag:web,tag:eu", "*", "host", "outside", an IP address or
// "dns:api.example.com".
func ParseSubject(text string) (subject Subject, err error) {
	if inner, ok := strings.CutPrefix(text, "["); ok {
		text = strings.TrimSuffix(inner, "]")
	}
	for part := range strings.SplitSeq(text, ",") {
		s, err := overlay.ParseSelector(strings.TrimSpace(part))
		switch {
		case err != nil:
			return nil, err
		case s.Kind != overlay.SelectTag && strings.Contains(text, ","), len(subject) == overlay.MaxTags:
			return nil, overlay.Errorf(overlay.Invalid, "invalid list %.80q; list only the tags of one workload, as in tag:web,tag:eu", text)
		case s.Kind == overlay.SelectCIDR && !s.Prefix.IsSingleIP():
			return nil, overlay.Errorf(overlay.Invalid, "cannot check the whole range %s; use one address, such as %s", s, s.Prefix.Addr().Next())
		case strings.HasPrefix(s.Name, "*"):
			return nil, overlay.Errorf(overlay.Invalid, "cannot check the wildcard %s; use one name, such as dns:www%s", s, s.Name[1:])
		}
		subject = append(subject, s)
	}
	return subject, nil
}

// CutPort splits a destination such as "tag:db:5432/tcp" or "[fd00::5]:icmp" at its last colon.
func CutPort(text string) (destination string, port overlay.PolicyPort, err error) {
	i := strings.LastIndexByte(text, ':')
	_, notAddr := netip.ParseAddr(text)
	if i < 0 || notAddr == nil || text[:i] == "tag" || text[:i] == "dns" || strings.HasSuffix(text, "]") {
		return "", port, overlay.Errorf(overlay.Invalid, "destination %.80q has no port; use the form tag:db:5432/tcp, 192.0.2.1:53/udp, [fd00::1]:443 or host:icmp", text)
	}
	port, err = overlay.ParsePolicyPort(text[i+1:])
	return text[:i], port, err
}

func parseSource(text string) (Subject, error) {
	s, err := ParseSubject(text)
	if err == nil && s[0].Kind == overlay.SelectDNS {
		return nil, overlay.Errorf(overlay.Invalid, "a DNS name cannot be a source; use an address or outside")
	}
	return s, err
}

func parseTarget(source Subject, text string) (Subject, overlay.PolicyPort, error) {
	destination, port, err := CutPort(text)
	if err != nil {
		return nil, port, err
	}
	s, err := ParseSubject(destination)
	if err == nil && !slices.ContainsFunc(slices.Concat(source, s), overlay.Selector.CanMatchWorkload) {
		err = overlay.Errorf(overlay.Invalid, "neither the source nor %.80q is a workload; use tag:NAME or * for one of them", text)
	}
	return s, port, err
}

var anywhere = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}

// Party returns the party that the subject describes in the network. "*" is a workload without
// tags. isNode is as for [PartyAt].
func (s Subject) Party(n overlay.Network, isNode func(netip.Addr) bool) Party {
	switch s[0].Kind {
	case overlay.SelectCIDR:
		return PartyAt(n, s[0].Prefix.Addr(), isNode)
	case overlay.SelectHost:
		return Party{Kind: Host, Within: anywhere}
	case overlay.SelectOutside:
		return Party{Kind: Outside, Within: anywhere}
	case overlay.SelectDNS:
		return Party{Kind: Outside, Within: anywhere, Names: []string{s[0].Name}}
	}
	p := Party{Kind: Workload}
	for _, subnet := range n.Subnets {
		p.Within = append(p.Within, subnet.Prefix)
	}
	for _, tag := range s {
		if tag.Kind == overlay.SelectTag {
			p.Tags = append(p.Tags, tag.Name)
		}
	}
	return p
}

// maxFailures limits the failed tests that one error describes.
const maxFailures = 5

// RunTests returns an error that describes the failed tests of p in the network. An allow entry
// passes if every port in its range is allowed, and a deny entry if none is. In a deny entry, "*"
// stands for a workload with any tags. isNode is as for [PartyAt].
func RunTests(p *overlay.NetworkPolicy, n overlay.Network, isNode func(netip.Addr) bool) error {
	var failures []string
	for i, t := range p.Tests {
		source, err := parseSource(t.From)
		if err != nil {
			return overlay.Errorf(overlay.Invalid, "test %d: %w", i+1, err)
		}
		for j, text := range slices.Concat(t.Allow, t.Deny) {
			target, port, err := parseTarget(source, text)
			if err != nil {
				return overlay.Errorf(overlay.Invalid, "test %d: %w", i+1, err)
			}
			from, to := source.Party(n, isNode), target.Party(n, isNode)
			var problem string
			switch {
			case from.Kind != Workload && to.Kind != Workload:
				problem = "cannot be tested, because neither is a workload of the network"
			case j < len(t.Allow):
				problem = expectAllowed(p, from, to, port)
			default:
				from.anyTags, to.anyTags = source[0].Kind == overlay.SelectAny, target[0].Kind == overlay.SelectAny
				problem = expectDenied(p, from, to, port)
			}
			if problem != "" {
				failures = append(failures, fmt.Sprintf("test %d: %s to %s %s", i+1, t.From, text, problem))
			}
		}
	}
	if len(failures) == 0 {
		return nil
	}
	if more := len(failures) - maxFailures; more > 0 {
		failures = append(failures[:maxFailures], fmt.Sprintf("and %d more", more))
	}
	return overlay.Errorf(overlay.Invalid, "the policy's tests failed: %s; fix the rules or the tests", strings.Join(failures, "; "))
}

// overlapping returns the parts of want that the rule covers.
func overlapping(r overlay.PolicyRule, want overlay.PolicyPort) (spans []overlay.PortSpan) {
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
		if more := overlapping(r, port); len(more) > 0 && Connects(r, from, to) {
			spans = append(spans, more...)
		}
	}
	switch {
	case len(spans) == 0:
		return "should be allowed, but no rule allows it"
	case !overlay.PortList{}.With(spans...).Has(overlay.PortSpan{First: port.First, Last: port.Last}):
		return "should be allowed, but the rules allow only some of the ports"
	}
	return ""
}

func expectDenied(p *overlay.NetworkPolicy, from, to Party, port overlay.PolicyPort) (problem string) {
	for i, r := range p.Allow {
		if len(overlapping(r, port)) > 0 && Connects(r, from, to) {
			return "should be denied, but " + RuleName(p, i+1) + " allows it"
		}
	}
	return ""
}
