package policy

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// usedTags returns the tags that the rules name. A tag's value is false if they only exclude it.
func usedTags(p *overlay.NetworkPolicy) map[string]bool {
	grants := map[string]bool{}
	for s := range p.Selectors() {
		if s.Kind == overlay.SelectTag {
			grants[s.Name] = true
		}
		for c := range s.Conditions() {
			if c.Term.Kind == overlay.SelectTag {
				grants[c.Term.Name] = grants[c.Term.Name] || !c.Excluded
			}
		}
	}
	return grants
}

// maxTagWarnings limits the unused tags that get a warning of their own.
const maxTagWarnings = 10

// tagWarnings warns about tags that no workload has, that any node may assign, or that are ignored.
func (t Target) tagWarnings(p *overlay.NetworkPolicy) []string {
	assigned := map[string]bool{}
	var ignored []string
	for _, e := range t.Endpoints {
		for _, tag := range e.Tags {
			assigned[tag] = true
			if !p.MayAssign(t.Nodes[e.Node], tag) {
				ignored = append(ignored, fmt.Sprintf("%s of %s/%s", tag, e.NodeName, e.Name))
			}
		}
	}

	var unassigned, unlisted []string
	grants := usedTags(p)
	for _, tag := range slices.Sorted(maps.Keys(grants)) {
		if !assigned[tag] {
			unassigned = append(unassigned, tag)
		}
		if grants[tag] && len(p.Tags) > 0 && p.Tags[tag] == "" {
			unlisted = append(unlisted, tag)
		}
	}

	warnings := t.unassignedTagWarnings(unassigned, slices.Sorted(maps.Keys(assigned)))
	if len(unlisted) > 0 {
		warnings = append(warnings,
			"every node in the network may assign these tags, because [tags] does not list them: "+overlay.Several(unlisted))
	}
	if len(ignored) > 0 {
		warnings = append(warnings,
			"these tags are ignored, because the policy does not let their node assign them: "+overlay.Several(ignored))
	}
	return warnings
}

// unassignedTagWarnings warns about tags that no workload has, and suggests a similar one that is assigned.
func (t Target) unassignedTagWarnings(unassigned, assigned []string) (warnings []string) {
	for i, tag := range unassigned {
		if i == maxTagWarnings {
			rest := unassigned[i:]
			return append(warnings, fmt.Sprintf("%d more tags are on no workload: %s", len(rest), overlay.Several(rest)))
		}

		remedy := "attach one with --tag " + tag
		if guess := closest(strings.ToLower(tag), assigned); guess != "" && len(tag) > 2 {
			remedy = fmt.Sprintf("did you mean %q?", guess)
		}
		warnings = append(warnings,
			fmt.Sprintf("no workload in network %s has the tag %q; %s", t.Network.Name, tag, remedy))
	}
	return warnings
}

// nodeWarnings warns if the policy excludes a participant, or every node.
func (t Target) nodeWarnings(p *overlay.NetworkPolicy) []string {
	var excluded []string
	for _, id := range t.Participants {
		if n := t.Nodes[id]; !p.AdmitsNode(n) {
			excluded = append(excluded, n.Name)
		}
	}
	if len(excluded) > 0 {
		slices.Sort(excluded)
		return []string{fmt.Sprintf(
			"nodes = %q disconnects the workloads on %s, in audit mode too; to keep a node, label it with `heddle node update`",
			p.Nodes, overlay.Several(excluded))}
	}

	if p.Nodes != "" && !slices.ContainsFunc(slices.Collect(maps.Values(t.Nodes)), p.AdmitsNode) {
		return []string{fmt.Sprintf("nodes = %q matches no node; label the nodes with `heddle node update`", p.Nodes)}
	}
	return nil
}

// ruleWarnings warns about rules that allow more or less than they seem to.
func (t Target) ruleWarnings(p *overlay.NetworkPolicy) (warnings []string) {
	isZeroCIDR := func(s overlay.Selector) bool { return s.Prefix.Bits() == 0 }
	isOutside := func(s overlay.Selector) bool {
		return s.Kind == overlay.SelectOutside || s.Kind == overlay.SelectDNS
	}

	var tooWide, ineffective []string
	for i, r := range p.Allow {
		if slices.ContainsFunc(slices.Concat(r.From, r.To), isZeroCIDR) {
			tooWide = append(tooWide, RuleName(p, i+1))
		}
		if t.Network.Internal && slices.ContainsFunc(r.To, isOutside) {
			ineffective = append(ineffective, RuleName(p, i+1))
		}
	}

	if len(tooWide) > 0 {
		warnings = append(warnings, fmt.Sprintf(
			`%s: a /0 CIDR also matches every workload, the nodes and link-local addresses; use "outside" to exclude them`,
			overlay.Several(tooWide)))
	}
	if len(ineffective) > 0 {
		warnings = append(warnings, fmt.Sprintf(
			"%s: network %s is internal, so its workloads cannot reach the outside whatever the policy allows",
			overlay.Several(ineffective), t.Network.Name))
	}
	if len(p.Allow) == 0 && p.Enforced() {
		warnings = append(warnings, "the policy has no [[allow]] rule, so it denies all traffic")
	}
	return warnings
}

// conditionWarnings warns about selectors that seem to mistake a comma for "or", and about those that
// exclude addresses of only one of the network's two IP versions.
func (t Target) conditionWarnings(p *overlay.NetworkPolicy) (warnings []string) {
	workloads := map[string]Party{} // one for each combination of tags
	for _, e := range t.Endpoints {
		workloads[strings.Join(e.Tags, ",")] = Party{Kind: Workload, Tags: e.Tags}
	}
	hasMatch := func(s overlay.Selector) bool {
		for _, w := range workloads {
			if w.Is(s) {
				return true
			}
		}
		return false
	}

	var unmatched, oneVersion []string
	seen := map[overlay.Selector]bool{}
	for s := range p.Selectors() {
		if !s.HasConditions() || seen[s] {
			continue
		}
		seen[s] = true

		var requiresTags, excludes4, excludes6 bool
		for c := range s.Conditions() {
			requiresTags = requiresTags || !c.Excluded
			excludes4 = excludes4 || c.Term.Prefix.Addr().Is4()
			excludes6 = excludes6 || c.Term.Prefix.Addr().Is6()
		}
		if requiresTags && !hasMatch(s) {
			unmatched = append(unmatched, fmt.Sprintf("%.80q", s))
		}
		if isDualStack := t.Network.IPv4 && t.Network.IPv6; isDualStack && s.Kind != overlay.SelectCIDR && excludes4 != excludes6 {
			oneVersion = append(oneVersion, fmt.Sprintf("%.80q", s))
		}
	}

	if len(unmatched) > 0 {
		warnings = append(warnings, fmt.Sprintf(
			"no workload matches all terms of %s; to allow any one of several tags, list them as separate strings",
			overlay.Several(unmatched)))
	}
	if len(oneVersion) > 0 {
		warnings = append(warnings, fmt.Sprintf(
			"network %s has IPv4 and IPv6, but only one of them has exclusions in %s; exclude the same hosts in the other",
			t.Network.Name, overlay.Several(oneVersion)))
	}
	return warnings
}
