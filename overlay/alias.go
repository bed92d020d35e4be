package overlay

import (
	"crypto/sha256"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
)

const maxDNSName = 253 // maximum length of a DNS name, without the trailing dot

// ValidateAlias checks an additional DNS name for a workload. An alias may be as long as DNS
// allows.
func ValidateAlias(name string) error {
	if len(name) > maxDNSName {
		return Errorf(Invalid, "invalid alias %q: it has %d characters; use at most %d", name[:20]+"…",
			len(name), maxDNSName)
	}

	for label := range strings.SplitSeq(name, ".") {
		if len(label) > maxName {
			return Errorf(Invalid, "invalid alias %q: one DNS label has %d characters; use at most %d",
				name[:20]+"…", len(label), maxName)
		}
	}

	return validateNameSyntax("alias", name)
}

// reservedDomains are answered by heddle, by Podman or by the client itself.
var reservedDomains = []string{"heddle.internal", "heddle-loop.internal", "dns.podman", "in-addr.arpa", "ip6.arpa", "localhost"}

// IsWildcard reports whether an alias stands for all names below a domain.
func IsWildcard(alias string) bool { return strings.HasPrefix(alias, "*.") }

// SplitWildcards separates the wildcards from the other aliases.
func SplitWildcards(aliases []string) (exact, wildcards []string) {
	if !slices.ContainsFunc(aliases, IsWildcard) {
		return aliases, nil
	}

	for _, alias := range aliases {
		if IsWildcard(alias) {
			wildcards = append(wildcards, alias)
		} else {
			exact = append(exact, alias)
		}
	}
	return exact, wildcards
}

// ValidateServiceAlias checks an additional DNS name for a service, which may be a wildcard.
func ValidateServiceAlias(alias string) error {
	domain := strings.TrimPrefix(alias, "*.")
	_, addrErr := netip.ParseAddr(domain)
	switch {
	case len(alias) > maxDNSName || alias == "":
		return ValidateAlias(alias)
	case strings.Contains(domain, "*"):
		return Errorf(Invalid, "invalid alias %q: use * only as the first label of a name, as in *.example.com", alias)
	case IsWildcard(alias) && !strings.Contains(domain, "."):
		return Errorf(Invalid, "invalid alias %q: it covers a top-level domain; use a domain of your own, as in *.example.com", alias)
	case slices.Contains(strings.Split(domain, "."), ""):
		return Errorf(Invalid, "invalid alias %q: it has an empty label; remove the extra dot", alias)
	case domain != strings.ToLower(domain):
		return Errorf(Invalid, "invalid alias %q: use lower case", alias)
	case addrErr == nil:
		return Errorf(Invalid, "invalid alias %q: use a DNS name, not an IP address", alias)
	}

	for _, reserved := range reservedDomains {
		if strings.HasSuffix("."+domain, "."+reserved) {
			return Errorf(Invalid, "invalid alias %q: the domain %s is reserved; use a name outside it", alias, reserved)
		}
	}
	return ValidateAlias(domain)
}

func validateWorkloadAlias(alias string) error {
	if IsWildcard(alias) {
		return ValidateServiceAlias(alias)
	}
	return ValidateAlias(alias)
}

// ShortName shortens a name to at most 63 characters. A longer name becomes its first 54
// characters, a dash, and the first 8 hexadecimal digits of its SHA-256.
func ShortName(name string) string {
	if len(name) <= maxName {
		return name
	}

	sum := sha256.Sum256([]byte(name))
	suffix := "-" + hex.EncodeToString(sum[:4])
	return name[:maxName-len(suffix)] + suffix
}

// ShortAlias shortens a name to fit DNS. It applies ShortName to each label, or to the whole name
// if the result would still be too long.
func ShortAlias(name string) string {
	labels := strings.Split(name, ".")
	for i, label := range labels {
		labels[i] = ShortName(label)
	}

	if short := strings.Join(labels, "."); len(short) <= maxDNSName {
		return short
	}
	return ShortName(name)
}
