package overlay

import (
	"maps"
	"path"
	"slices"
	"strings"
)

// Parents maps node IDs to the parent interfaces of a shared network. The entry for [OtherNodes] is
// the default. It may be a [path.Match] pattern, which selects the first matching interface by
// name. A suffix such as the one in en*.10 is a VLAN tag.
type Parents map[string]string

// OtherNodes is the key in Parents for all nodes that have no entry of their own.
const OtherNodes = "*"

// isPattern reports whether s contains a wildcard of [path.Match].
func isPattern(s string) bool { return strings.ContainsAny(s, `*?[`) }

// On returns the node's parent interface, or "" if it has none. links lists the node's interfaces.
// The current parent is kept for as long as it matches the pattern.
func (p Parents) On(node NodeID, links []string, current string) string {
	link := p.forNode(string(node))
	if !isPattern(link) {
		return link
	}

	pattern, tag := link, ""
	if i := strings.LastIndexByte(link, '.'); i >= 0 && !isPattern(link[i:]) {
		pattern, tag = link[:i], link[i:]
	}
	matches := slices.DeleteFunc(slices.Clone(links), func(l string) bool {
		ok, _ := path.Match(pattern, l) // already validated
		return !ok
	})

	switch {
	case len(matches) == 0:
		return ""
	case current != "" && slices.Contains(matches, strings.TrimSuffix(current, tag)):
		return current
	}
	return slices.Min(matches) + tag
}

// forNode returns the interface name or pattern that applies to the node.
func (p Parents) forNode(node string) string {
	if link, ok := p[node]; ok {
		return link
	}
	return p[OtherNodes]
}

// SharedLink returns a parent interface that s and o have in common, or "". It does not detect
// different patterns that match the same interface.
func (s NetworkSpec) SharedLink(o NetworkSpec) string {
	if !s.IsOnHostSegment() || !o.IsOnHostSegment() {
		return ""
	}
	if s.Parent() != "" && s.Parent() == o.Parent() {
		return s.Parent()
	}

	nodes := slices.Concat(slices.Sorted(maps.Keys(s.Parents)), slices.Sorted(maps.Keys(o.Parents)))
	for _, node := range nodes {
		if link := s.Parents.forNode(node); link != "" && link == o.Parents.forNode(node) {
			return link
		}
	}
	return ""
}

func (p Parents) validate() error {
	for node, link := range p {
		_, err := path.Match(link, "")
		if link == "" || len(link) > 64 || err != nil || strings.ContainsAny(link, "/ ") {
			return Errorf(Invalid,
				"invalid parent %q: use an interface such as eth0, a VLAN such as eth0.10, or a pattern such as en*", link)
		}
		if node != OtherNodes && isPattern(link) {
			return Errorf(Invalid,
				"invalid parent %s for node %s: a pattern cannot be set for one node; name the interface or omit the node",
				link, node)
		}
	}
	return nil
}
