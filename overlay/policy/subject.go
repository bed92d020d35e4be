package policy

import (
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

	if strings.Contains(text, "!") {
		return nil, overlay.Errorf(overlay.Invalid,
			"cannot check the exclusion in %.80q; use one address, or list all tags of one workload, as in tag:web,tag:eu", text)
	}

	isList := strings.Contains(text, ",")
	for part := range strings.SplitSeq(text, ",") {
		s, err := overlay.ParseSelector(strings.TrimSpace(part))
		if err != nil {
			return nil, err
		}

		switch {
		case isList && s.Kind != overlay.SelectTag, len(subject) == overlay.MaxTags:
			return nil, overlay.Errorf(overlay.Invalid,
				"invalid list %.80q; list only the tags of one workload, as in tag:web,tag:eu", text)
		case s.Kind == overlay.SelectCIDR && !s.Prefix.IsSingleIP():
			return nil, overlay.Errorf(overlay.Invalid,
				"cannot check the whole range %s; use one address, such as %s", s, s.Prefix.Addr().Next())
		case strings.HasPrefix(s.Name, "*"):
			return nil, overlay.Errorf(overlay.Invalid,
				"cannot check the wildcard %s; use one name, such as dns:www%s", s, s.Name[1:])
		}
		subject = append(subject, s)
	}
	return subject, nil
}

// CutPort splits a destination such as "tag:db:5432/tcp" or "[fd00::5]:icmp" at its last colon.
func CutPort(text string) (destination string, port overlay.PolicyPort, err error) {
	i := strings.LastIndexByte(text, ':')
	_, addrErr := netip.ParseAddr(text)
	isBareAddr := addrErr == nil || strings.HasSuffix(text, "]")
	if i < 0 || isBareAddr || text[:i] == "tag" || text[:i] == "dns" {
		return "", port, overlay.Errorf(overlay.Invalid,
			"destination %.80q has no port; use the form tag:db:5432/tcp, 192.0.2.1:53/udp, [fd00::1]:443 or host:icmp",
			text)
	}

	port, err = overlay.ParsePolicyPort(text[i+1:])
	return text[:i], port, err
}

// parseSource parses the source of a test or a query.
func parseSource(text string) (Subject, error) {
	source, err := ParseSubject(text)
	if err != nil {
		return nil, err
	}
	if source[0].Kind == overlay.SelectDNS {
		return nil, overlay.Errorf(overlay.Invalid, "a DNS name cannot be a source; use an address or outside")
	}
	return source, nil
}

// parseTarget parses a destination and its port in a test from source.
func parseTarget(source Subject, text string) (Subject, overlay.PolicyPort, error) {
	destination, port, err := CutPort(text)
	if err != nil {
		return nil, port, err
	}
	target, err := ParseSubject(destination)
	if err != nil {
		return nil, port, err
	}

	if !slices.ContainsFunc(slices.Concat(source, target), overlay.Selector.CanMatchWorkload) {
		return nil, port, overlay.Errorf(overlay.Invalid,
			"neither the source nor %.80q is a workload; use tag:NAME or * for one of them", text)
	}
	return target, port, nil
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
