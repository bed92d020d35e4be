package policy

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Format returns the policy as a TOML document that parses to the same policy.
func Format(p *overlay.NetworkPolicy) string {
	var b strings.Builder
	fmt.Fprintf(&b, "mode = %s\n", quote(string(p.Mode)))
	if p.Nodes != "" {
		fmt.Fprintf(&b, "nodes = %s\n", quote(string(p.Nodes)))
	}
	if len(p.Tags) > 0 {
		b.WriteString("\n[tags]\n")
	}
	for _, tag := range slices.Sorted(maps.Keys(p.Tags)) {
		key := tag
		if strings.Contains(tag, ".") {
			key = quote(tag)
		}
		fmt.Fprintf(&b, "%s = %s\n", key, quote(string(p.Tags[tag])))
	}
	for _, r := range p.Allow {
		b.WriteString("\n" + FormatRule(r))
	}
	for _, t := range p.Tests {
		fmt.Fprintf(&b, "\n[[test]]\nfrom = %s\n%s%s", quote(t.From), formatList("allow", t.Allow), formatList("deny", t.Deny))
	}
	return b.String()
}

// FormatRule returns the rule as an [[allow]] table.
func FormatRule(r overlay.PolicyRule) string {
	out := "[[allow]]\n"
	if r.Name != "" {
		out += "name = " + quote(r.Name) + "\n"
	}
	out += formatList("from", texts(r.From)) + formatList("to", texts(r.To)) + formatList("ports", texts(r.Ports))
	if r.Private {
		out += "private = true\n"
	}
	return out
}

func formatList(key string, values []string) string {
	if len(values) == 0 {
		return ""
	}
	quoted := make([]string, len(values))
	for i, v := range values {
		quoted[i] = quote(v)
	}
	return key + " = [" + strings.Join(quoted, ", ") + "]\n"
}

// quote returns s as a TOML basic string, which lacks some of Go's escapes.
func quote(s string) string {
	var b strings.Builder
	b.WriteByte('"')
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b.WriteByte('\\')
			b.WriteRune(r)
		case r < ' ' || 0x7f <= r && r < 0xa0:
			fmt.Fprintf(&b, `\u%04X`, r)
		default:
			b.WriteRune(r)
		}
	}
	b.WriteByte('"')
	return b.String()
}
