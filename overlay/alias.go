package overlay

import (
	"crypto/sha256"
	"encoding/hex"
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
