package overlay

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// SelectorKind is the type of a [Selector].
type SelectorKind string

const (
	// SelectAny matches every workload of the network, with or without tags, and nothing else.
	SelectAny SelectorKind = "*"
	// SelectTag matches the workloads of the network that have the tag.
	SelectTag SelectorKind = "tag"
	// SelectHost matches the cluster's nodes: their addresses, the floating IPs, and the addresses
	// that a node has in or towards the network.
	SelectHost SelectorKind = "host"
	// SelectOutside matches every address that is not in the network, not matched by SelectHost and
	// not link-local. It therefore excludes cloud metadata services at 169.254.169.254.
	SelectOutside SelectorKind = "outside"
	// SelectCIDR matches by address only, whether it belongs to a workload, a node or neither.
	SelectCIDR SelectorKind = "cidr"
	// SelectDNS matches the outside addresses that the source has resolved from a matching name
	// through heddle's DNS server. It is valid only as a destination.
	SelectDNS SelectorKind = "dns"
)

// Selector matches one end of a connection. It is encoded as a string: "*", "tag:web", "host",
// "outside", "192.0.2.0/24" or "dns:*.example.com". Conditions may follow that first term, as in
// "tag:web,tag:prod,!tag:canary" or "outside,!192.168.0.0/16". The fields describe only the first term;
// see [Selector.Conditions].
type Selector struct {
	Kind SelectorKind
	// Name is the tag, or the DNS name in lower case without a final dot, which may start with "*.".
	Name   string
	Prefix netip.Prefix // for SelectCIDR

	conditions string // in canonical form; a string keeps Selector comparable
}

// dnsPattern is compiled on first use, because that would add a millisecond to every command.
var dnsPattern = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}$`)
})

// ParseSelector parses a selector. An IP address is a CIDR that contains only that address.
func ParseSelector(text string) (Selector, error) {
	if strings.HasPrefix(text, "!") {
		return Selector{}, errLeadingExclusion(text)
	}
	first, conditions, hasConditions := strings.Cut(text, ",")
	if !hasConditions {
		return parseTerm(text)
	}

	s, err := parseTerm(strings.TrimSpace(first))
	if err != nil {
		return Selector{}, err
	}
	return parseConditions(s, conditions)
}

// parseTerm parses a selector without conditions.
func parseTerm(text string) (Selector, error) {
	switch kind := SelectorKind(text); kind {
	case SelectAny, SelectHost, SelectOutside:
		return Selector{Kind: kind}, nil
	}
	if tag, ok := strings.CutPrefix(text, "tag:"); ok {
		return Selector{Kind: SelectTag, Name: tag}, ValidateTag(tag)
	}
	if name, ok := strings.CutPrefix(text, "dns:"); ok {
		return parseDNSSelector(name)
	}
	return parseCIDRSelector(text)
}

func parseDNSSelector(name string) (Selector, error) {
	name = strings.TrimSuffix(strings.ToLower(name), ".")
	if _, err := netip.ParseAddr(name); err == nil {
		return Selector{}, Errorf(Invalid,
			"invalid DNS name %.80q: it is an IP address; remove the dns: prefix", name)
	}
	if len(name) > maxDNSName || !dnsPattern().MatchString(name) {
		return Selector{}, Errorf(Invalid,
			"invalid DNS name %.80q; use an ASCII name such as dns:api.example.com, or dns:*.example.com for all subdomains",
			name)
	}
	return Selector{Kind: SelectDNS, Name: name}, nil
}

// parseCIDRSelector parses text as a CIDR or an IP address, after no other kind of selector matched.
func parseCIDRSelector(text string) (Selector, error) {
	p, err := netip.ParsePrefix(text)
	if a, addrErr := netip.ParseAddr(text); addrErr == nil && a.Zone() == "" {
		p, err = netip.PrefixFrom(a, a.BitLen()), nil
	}

	switch {
	case err != nil:
		return Selector{}, Errorf(Invalid, "invalid selector %.80q; %s", text, selectorHint(text))
	case p.Addr().Is4In6():
		return Selector{}, Errorf(Invalid, "invalid CIDR %s: it is an IPv4-mapped address; write it as IPv4", p)
	case p != p.Masked():
		return Selector{}, Errorf(Invalid, "invalid CIDR %s: it has host bits set; use %s or %s",
			p, p.Masked(), p.Addr())
	}
	return Selector{Kind: SelectCIDR, Prefix: p}, nil
}

// selectorHint returns the remedy for a selector that cannot be parsed.
func selectorHint(text string) string {
	lower := strings.ToLower(strings.TrimSpace(text))
	_, value, _ := strings.Cut(text, ":")

	var guess string
	switch {
	case lower == "any" || lower == "all":
		guess = "*"
	case lower == "internet" || lower == "world" || lower == "external" || lower == "outside":
		guess = "outside"
	case lower == "host" || lower == "node":
		guess = "host"
	case strings.HasPrefix(lower, "tag") && ValidateTag(value) == nil:
		guess = "tag:" + value
	case strings.Trim(lower, "0123456789./") == "" && lower != "":
		return "use an address or a CIDR such as 192.0.2.0/24"
	case strings.Contains(lower, ".") && len(lower) < 80 && dnsPattern().MatchString(lower):
		guess = "dns:" + lower
	case ValidateTag(text) == nil:
		guess = "tag:" + text
	default:
		return "use tag:NAME, *, host, outside, a CIDR or dns:NAME"
	}
	return fmt.Sprintf("did you mean %q?", guess)
}

func (s Selector) String() string {
	if s.HasConditions() {
		return s.firstTerm() + "," + s.conditions
	}
	return s.firstTerm()
}

func (s Selector) firstTerm() string {
	switch s.Kind {
	case SelectTag, SelectDNS:
		return string(s.Kind) + ":" + s.Name
	case SelectCIDR:
		return s.Prefix.String()
	}
	return string(s.Kind)
}

func (s Selector) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

func (s *Selector) UnmarshalText(b []byte) (err error) {
	*s, err = ParseSelector(string(b))
	return err
}

// CanMatchWorkload reports whether the selector is of a kind that can match a workload.
func (s Selector) CanMatchWorkload() bool {
	return s.Kind == SelectAny || s.Kind == SelectTag || s.Kind == SelectCIDR
}

// MatchesName reports whether s is a DNS selector that matches the name, ignoring case and a final
// dot. "*.example.com" matches subdomains at any depth, but not example.com itself.
func (s Selector) MatchesName(name string) bool {
	if s.Kind != SelectDNS {
		return false
	}

	name = strings.TrimSuffix(strings.ToLower(name), ".")
	if suffix, wildcard := strings.CutPrefix(s.Name, "*"); wildcard {
		// In presentation format, a dot after a backslash is part of a label.
		before, ok := strings.CutSuffix(name, suffix)
		return ok && before != "" && !strings.HasSuffix(before, `\`)
	}
	return name == s.Name
}

// ProtoICMP is the protocol of a [PolicyPort] that allows ping over IPv4 and IPv6.
const ProtoICMP = "icmp"

// PolicyPort is a protocol and an inclusive range of destination ports. It is encoded as a string:
// "5432/tcp", "8000-8100/udp", "sctp" for all ports, or "icmp".
type PolicyPort struct {
	Proto       string // one of Protocols, or ProtoICMP
	First, Last uint16 // both 0 for ProtoICMP; otherwise 1 to 65535
}

// ParsePolicyPort parses a port, ignoring case. The protocol defaults to TCP, as in Docker.
func ParsePolicyPort(text string) (PolicyPort, error) {
	lower := strings.ToLower(text)
	if lower == ProtoICMP {
		return PolicyPort{Proto: ProtoICMP}, nil
	}
	if proto := strings.TrimPrefix(lower, "*/"); slices.Contains(Protocols, proto) {
		return PolicyPort{Proto: proto, First: 1, Last: math.MaxUint16}, nil
	}

	span, proto, hasProto := strings.Cut(lower, "/")
	from, to, isRange := strings.Cut(span, "-")
	if !isRange {
		to = from
	}
	first, firstErr := strconv.ParseUint(from, 10, 16)
	last, lastErr := strconv.ParseUint(to, 10, 16)

	invalid := func(remedy string) (PolicyPort, error) {
		return PolicyPort{}, Errorf(Invalid, "invalid port %.40q; %s", text, remedy)
	}
	switch {
	case strings.Contains(lower, ProtoICMP):
		return invalid(`use "icmp", which has no ports and covers IPv4 and IPv6`)
	case lower == "*" || lower == "any" || lower == "all":
		return invalid(`use "tcp" for all TCP ports, or omit ports from the rule to allow all protocols`)
	case slices.Contains(Protocols, span):
		return invalid("put the number before the protocol, as in 5432/tcp")
	case hasProto && !slices.Contains(Protocols, proto):
		return invalid("the protocol must be tcp, udp or sctp")
	case firstErr != nil || lastErr != nil || first == 0:
		return invalid("use a number from 1 to 65535 or a range, as in 5432/tcp or 8000-8100/udp")
	case last < first:
		return invalid(fmt.Sprintf("put the lower port first, as in %d-%d", last, first))
	}
	return PolicyPort{Proto: cmp.Or(proto, "tcp"), First: uint16(first), Last: uint16(last)}, nil
}

func (p PolicyPort) hasAllPorts() bool { return p.First == 1 && p.Last == math.MaxUint16 }

func (p PolicyPort) String() string {
	switch {
	case p == PolicyPort{Proto: ProtoICMP}, p.hasAllPorts():
		return p.Proto
	case p.First == p.Last:
		return fmt.Sprintf("%d/%s", p.First, p.Proto)
	}
	return fmt.Sprintf("%d-%d/%s", p.First, p.Last, p.Proto)
}

func (p PolicyPort) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

func (p *PolicyPort) UnmarshalText(b []byte) (err error) {
	*p, err = ParsePolicyPort(string(b))
	return err
}

// Has reports whether p includes the protocol and port. ICMP ignores the port.
func (p PolicyPort) Has(proto string, port uint16) bool {
	if p.Proto != proto {
		return false
	}
	return proto == ProtoICMP || (p.First <= port && port <= p.Last)
}

// NodeSelector selects nodes by the labels that managers have set on them. It is "*" for all nodes,
// or a comma-separated list of KEY=VALUE terms, all of which must match. Empty means all nodes.
type NodeSelector string

// Validate checks the selector's syntax.
func (s NodeSelector) Validate() error {
	if s == "" || s == "*" {
		return nil
	}

	seen := map[string]bool{}
	for term := range strings.SplitSeq(string(s), ",") {
		key, value, ok := cutNodeTerm(term)
		hasOtherOperator := strings.HasSuffix(key, "!") || strings.HasPrefix(value, "=") // != or ==
		if !ok || ValidateLabel(key, value) != nil || hasOtherOperator {
			return Errorf(Invalid,
				`invalid node selector %.80q; use "*" or node labels, as in "zone=prod" or "zone=prod,tier=data"`, string(s))
		}

		if seen[key] {
			return Errorf(Invalid,
				"invalid node selector %.80q: all terms must match, and it names label %q twice; give the nodes a common label",
				string(s), key)
		}
		seen[key] = true
	}
	return nil
}

// Matches reports whether the selector selects the node.
func (s NodeSelector) Matches(n Node) bool {
	if s == "" || s == "*" {
		return true
	}
	for term := range strings.SplitSeq(string(s), ",") {
		key, want, _ := cutNodeTerm(term)
		if value, ok := n.Labels[key]; !ok || value != want {
			return false
		}
	}
	return true
}

func cutNodeTerm(term string) (key, value string, ok bool) {
	key, value, ok = strings.Cut(term, "=")
	return strings.TrimSpace(key), strings.TrimSpace(value), ok
}
