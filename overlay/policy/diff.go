package policy

import (
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Diff returns a line for each setting, rule and test that is only in old ("- ") or only in next
// ("+ "). Either may be nil. Order is ignored, because it does not affect any verdict.
func Diff(old, next *overlay.NetworkPolicy) []string {
	before, after := diffLines(old), diffLines(next)
	return append(subtract("- ", before, after), subtract("+ ", after, before)...)
}

// subtract returns the lines that are not in others, each with the prefix. Repeated lines count
// separately.
func subtract(prefix string, lines, others []string) (out []string) {
	count := map[string]int{}
	for _, line := range others {
		count[line]++
	}

	for _, line := range lines {
		if count[line] > 0 {
			count[line]--
			continue
		}
		out = append(out, prefix+line)
	}
	return out
}

// diffLines returns a line for each setting, rule and test entry of a policy, which may be nil.
func diffLines(p *overlay.NetworkPolicy) []string {
	if p == nil {
		return nil
	}

	lines := []string{"mode " + string(p.Mode)}
	if p.Nodes != "" {
		lines = append(lines, "nodes "+string(p.Nodes))
	}
	for _, tag := range slices.Sorted(maps.Keys(p.Tags)) {
		lines = append(lines, fmt.Sprintf("tag %s on nodes %s", tag, p.Tags[tag]))
	}

	for _, r := range p.Allow {
		name := ""
		if r.Name != "" {
			name = quote(r.Name) + " "
		}
		lines = append(lines, "allow "+name+DescribeRule(r))
	}

	for _, t := range p.Tests {
		for _, target := range t.Allow {
			lines = append(lines, fmt.Sprintf("test from %s to %s is allowed", t.From, target))
		}
		for _, target := range t.Deny {
			lines = append(lines, fmt.Sprintf("test from %s to %s is denied", t.From, target))
		}
	}
	return lines
}
