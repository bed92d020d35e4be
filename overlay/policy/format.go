package policy

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/tomlfile"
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
		fmt.Fprintf(&b, "\n[[test]]\nfrom = %s\n", quote(t.From))
		b.WriteString(formatList("allow", t.Allow))
		b.WriteString(formatList("deny", t.Deny))
	}
	return b.String()
}

// FormatRule returns the rule as an [[allow]] table.
func FormatRule(r overlay.PolicyRule) string {
	out := "[[allow]]\n"
	if r.Name != "" {
		out += "name = " + quote(r.Name) + "\n"
	}
	out += formatList("from", toStrings(r.From))
	out += formatList("to", toStrings(r.To))
	out += formatList("ports", toStrings(r.Ports))
	if r.Private {
		out += "private = true\n"
	}
	return out
}

// formatList returns the line that sets key to a list of strings, or "" if the list is empty.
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

func quote(s string) string { return tomlfile.Quote(s) }
