package policy

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Target is a network and the surroundings against which its new policy is checked.
type Target struct {
	Network      overlay.Network
	Endpoints    []overlay.Endpoint
	Nodes        map[overlay.NodeID]overlay.Node
	Participants []overlay.NodeID
	IsNode       func(netip.Addr) bool // see [PartyAt]
}

// Review validates next, runs its tests, and describes the change from the network's current
// policy. If next is nil, the change is a removal.
func Review(t Target, next *overlay.NetworkPolicy) (overlay.PolicyChange, error) {
	n := t.Network
	if err := n.CheckPolicy(next); err != nil {
		return overlay.PolicyChange{}, err
	}
	if err := checkTexts(next); err != nil {
		return overlay.PolicyChange{}, err
	}

	c := overlay.PolicyChange{
		Network: n.Name, NetworkID: n.ID, Changed: next.Digest() != n.PolicyVersion.Digest,
		Diff: Diff(n.Policy, next),
	}
	if next == nil {
		return c, nil
	}
	if err := RunTests(next, n, t.IsNode); err != nil {
		return overlay.PolicyChange{}, err
	}
	c.Warnings = slices.Concat(t.tagWarnings(next), t.nodeWarnings(next), t.ruleWarnings(next))
	return c, nil
}

// Row returns the API representation of a network's policy.
func Row(n overlay.Network) overlay.PolicyRow {
	return overlay.PolicyRow{Network: n.Name, NetworkID: n.ID, Policy: n.Policy, Version: n.PolicyVersion}
}

// Diff returns a line for each setting, rule and test that is only in old ("- ") or only in next
// ("+ "). Either may be nil. Order is ignored, because it does not affect any verdict.
func Diff(old, next *overlay.NetworkPolicy) []string {
	before, after := entries(old), entries(next)
	return append(missing("- ", before, after), missing("+ ", after, before)...)
}

func missing(prefix string, lines, from []string) (out []string) {
	count := map[string]int{}
	for _, line := range from {
		count[line]++
	}
	for _, line := range lines {
		if count[line]--; count[line] < 0 {
			out = append(out, prefix+line)
		}
	}
	return out
}

func entries(p *overlay.NetworkPolicy) []string {
	if p == nil {
		return nil
	}
	out := []string{"mode " + string(p.Mode)}
	if p.Nodes != "" {
		out = append(out, "nodes "+string(p.Nodes))
	}
	for _, tag := range slices.Sorted(maps.Keys(p.Tags)) {
		out = append(out, fmt.Sprintf("tag %s on nodes %s", tag, p.Tags[tag]))
	}
	for _, r := range p.Allow {
		name := ""
		if r.Name != "" {
			name = quote(r.Name) + " "
		}
		out = append(out, "allow "+name+DescribeRule(r))
	}
	for _, t := range p.Tests {
		for _, target := range t.Allow {
			out = append(out, fmt.Sprintf("test from %s to %s is allowed", t.From, target))
		}
		for _, target := range t.Deny {
			out = append(out, fmt.Sprintf("test from %s to %s is denied", t.From, target))
		}
	}
	return out
}

// usedTags returns the tags that the rules name, sorted.
func usedTags(p *overlay.NetworkPolicy) []string {
	used := map[string]bool{}
	for _, r := range p.Allow {
		for _, s := range slices.Concat(r.From, r.To) {
			if s.Kind == overlay.SelectTag {
				used[s.Name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(used))
}

// maxTagWarnings limits the unused tags that get a warning of their own.
const maxTagWarnings = 10

func (t Target) tagWarnings(p *overlay.NetworkPolicy) (out []string) {
	carried := map[string]bool{}
	var ignored, unused, unlisted []string
	for _, e := range t.Endpoints {
		for _, tag := range e.Tags {
			if carried[tag] = true; !p.MayAssign(t.Nodes[e.Node], tag) {
				ignored = append(ignored, fmt.Sprintf("%s of %s/%s", tag, e.NodeName, e.Name))
			}
		}
	}
	for _, tag := range usedTags(p) {
		if !carried[tag] {
			unused = append(unused, tag)
		}
		if len(p.Tags) > 0 && p.Tags[tag] == "" {
			unlisted = append(unlisted, tag)
		}
	}
	known := slices.Sorted(maps.Keys(carried))
	for i, tag := range unused {
		if i == maxTagWarnings {
			out = append(out, fmt.Sprintf("%d more tags are on no workload: %s", len(unused)-i, overlay.Several(unused[i:])))
			break
		}
		remedy := "attach one with --tag " + tag
		if guess := closest(strings.ToLower(tag), known); guess != "" && len(tag) > 2 {
			remedy = fmt.Sprintf("did you mean %q?", guess)
		}
		out = append(out, fmt.Sprintf("no workload in network %s has the tag %q; %s", t.Network.Name, tag, remedy))
	}
	if len(unlisted) > 0 {
		out = append(out, "every node in the network may assign these tags, because [tags] does not list them: "+overlay.Several(unlisted))
	}
	if len(ignored) > 0 {
		out = append(out, "these tags are ignored, because the policy does not let their node assign them: "+overlay.Several(ignored))
	}
	return out
}

func (t Target) nodeWarnings(p *overlay.NetworkPolicy) []string {
	var excluded []string
	for _, id := range t.Participants {
		if n := t.Nodes[id]; !p.AdmitsNode(n) {
			excluded = append(excluded, n.Name)
		}
	}
	slices.Sort(excluded)
	switch {
	case len(excluded) > 0:
		return []string{fmt.Sprintf("nodes = %q disconnects the workloads on %s, in audit mode too; to keep a node, label it with `heddle node update`", p.Nodes, overlay.Several(excluded))}
	case p.Nodes != "" && !slices.ContainsFunc(slices.Collect(maps.Values(t.Nodes)), p.AdmitsNode):
		return []string{fmt.Sprintf("nodes = %q matches no node; label the nodes with `heddle node update`", p.Nodes)}
	}
	return nil
}

func (t Target) ruleWarnings(p *overlay.NetworkPolicy) (out []string) {
	var everything, egress []string
	for i, r := range p.Allow {
		if slices.ContainsFunc(slices.Concat(r.From, r.To), func(s overlay.Selector) bool { return s.Prefix.Bits() == 0 }) {
			everything = append(everything, RuleName(p, i+1))
		}
		if t.Network.Internal && slices.ContainsFunc(r.To, func(s overlay.Selector) bool {
			return s.Kind == overlay.SelectOutside || s.Kind == overlay.SelectDNS
		}) {
			egress = append(egress, RuleName(p, i+1))
		}
	}
	if len(everything) > 0 {
		out = append(out, fmt.Sprintf(`%s: a /0 CIDR also matches every workload, the nodes and link-local addresses; use "outside" to exclude them`, overlay.Several(everything)))
	}
	if len(egress) > 0 {
		out = append(out, fmt.Sprintf("%s: network %s is internal, so its workloads cannot reach the outside whatever the policy allows", overlay.Several(egress), t.Network.Name))
	}
	if len(p.Allow) == 0 && p.Enforced() {
		out = append(out, "the policy has no [[allow]] rule, so it denies all traffic")
	}
	return out
}

// ErrMissing is the error for a request to apply no policy, which must not act as a removal.
var ErrMissing = overlay.Errorf(overlay.Invalid, "the request has no policy; to remove a policy, run `heddle policy rm`")
