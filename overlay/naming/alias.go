package naming

import (
	"iter"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"

	"github.com/heddle-net/heddle/overlay"
)

// LabelWildcardDomains is the network label that lists the domains, separated by commas, in which the
// wildcard aliases of workloads resolve (decision 110).
const LabelWildcardDomains = "heddle.wildcard-domains"

// homeDomain is on the Public Suffix List, but belongs to whoever uses it (RFC 8375).
const homeDomain = "home.arpa"

// Canonical returns a DNS name in lower case, without the final dot.
func Canonical(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".") }

// ParseAlias returns the canonical form of a service's alias or of a wildcard. The Public Suffix List
// differs between builds, so it applies only to new input, and never in the state machine.
func ParseAlias(_, text string) (string, error) {
	alias := Canonical(text)
	if err := overlay.ValidateServiceAlias(alias); err != nil {
		return "", err
	}

	domain, isWildcard := strings.CutPrefix(alias, "*.")
	if suffix, _ := publicsuffix.PublicSuffix(domain); isWildcard && suffix == domain && domain != homeDomain {
		return "", overlay.Errorf(overlay.Invalid,
			"invalid alias %q: anyone can register names in %s; use a domain of your own, as in *.example.%[2]s", alias, domain)
	}
	return alias, nil
}

// Domains returns a canonical name and then each domain above it.
func Domains(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if !yield(name) {
			return
		}
		for i := 0; i < len(name); i++ {
			if name[i] == '\\' { // an escaped dot is part of its label
				i++
			} else if name[i] == '.' && !yield(name[i+1:]) {
				return
			}
		}
	}
}

// Wildcards returns the wildcards that match a canonical name, longest first. None covers a label that
// starts with an underscore, such as _acme-challenge, because those do not name hosts (RFC 8552).
func Wildcards(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for domain := range Domains(name) {
			if !strings.Contains(domain, ".") || strings.HasPrefix(domain, "_") {
				return
			}
			if domain != name && !yield("*."+domain) {
				return
			}
		}
	}
}

// WildcardDomains returns the domains in a network's [LabelWildcardDomains].
func WildcardDomains(labels map[string]string) (domains []string) {
	for domain := range strings.FieldsFuncSeq(labels[LabelWildcardDomains], func(r rune) bool { return r == ',' || r == ' ' }) {
		domains = append(domains, strings.TrimPrefix(Canonical(domain), "*."))
	}
	return domains
}

// AllowsWildcard reports whether a network with the labels lets its workloads have a wildcard alias.
func AllowsWildcard(labels map[string]string, wildcard string) bool {
	return slices.ContainsFunc(WildcardDomains(labels), func(domain string) bool { return strings.HasSuffix(wildcard, "."+domain) })
}

// WithWildcards adds the valid wildcards among an engine's names to a container's aliases. They come
// last, so that they never displace another alias.
func WithWildcards(aliases, names []string) []string {
	_, wildcards := overlay.SplitWildcards(names)
	slices.Sort(wildcards)
	for _, name := range wildcards {
		wildcard, err := ParseAlias("", name)
		if err == nil && len(aliases) < overlay.MaxAliases && !slices.Contains(aliases, wildcard) {
			aliases = append(aliases, wildcard)
		}
	}
	return aliases
}

// MatchServices returns the services for which [IsService] is true, or else those with the longest
// wildcard that matches ref.
func MatchServices(all []overlay.ServiceRow, ref string) []overlay.ServiceRow {
	if exact := keep(all, func(s overlay.ServiceRow) bool { return IsService(s, ref) }); len(exact) > 0 {
		return exact
	}
	return withLongestWildcard(all, ref, func(s overlay.ServiceRow, wildcard string) bool {
		return slices.Contains(s.Aliases, wildcard)
	})
}

// MatchInNetworks is like [Match], but falls back on the wildcards that the networks allow.
func MatchInNetworks(all []overlay.Endpoint, ref string, networks ...overlay.NetworkRow) []overlay.Endpoint {
	if exact := Match(all, ref); len(exact) > 0 {
		return exact
	}
	return withLongestWildcard(all, ref, func(e overlay.Endpoint, wildcard string) bool {
		allows := func(n overlay.NetworkRow) bool { return n.ID == e.NetworkID && AllowsWildcard(n.Labels, wildcard) }
		return slices.Contains(e.Aliases, wildcard) && slices.ContainsFunc(networks, allows)
	})
}

func withLongestWildcard[T any](all []T, ref string, has func(_ T, wildcard string) bool) []T {
	if strings.ContainsAny(ref, ":/") { // a selector, or NODE/NAME
		return nil
	}
	for wildcard := range Wildcards(relativeName(ref)) {
		if matches := keep(all, func(v T) bool { return has(v, wildcard) }); len(matches) > 0 {
			return matches
		}
	}
	return nil
}

func keep[T any](all []T, wanted func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !wanted(v) })
}
