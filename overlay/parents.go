package overlay

import (
	"maps"
	"path"
	"slices"
	"strings"
)

// Parents are the links of nodes that a shared network stands on, by the nodes' IDs. Under
// [OtherNodes] is that of all others, which may be a pattern, as of [path.Match]: of several links
// that match the first by name is meant. A tag behind it, as in en*.10, is that of a VLAN.
type Parents map[string]string

// OtherNodes stands for the nodes that are not named.
const OtherNodes = "*"

// On is a node's link, "" where it has none. links are those that there are, and before is the one
// that it was until now, which a pattern stays with.
func (p Parents) On(node NodeID, links []string, before string) string {
	link := p.of(string(node))
	if !strings.ContainsAny(link, `*?[`) {
		return link
	}
	pattern, tag := link, ""
	if i := strings.LastIndexByte(link, '.'); i >= 0 && !strings.ContainsAny(link[i:], `*?[`) {
		pattern, tag = link[:i], link[i:]
	}
	fits := slices.DeleteFunc(slices.Clone(links), func(l string) bool {
		ok, _ := path.Match(pattern, l) // the pattern was checked
		return !ok
	})
	switch {
	case len(fits) == 0:
		return ""
	case before != "" && slices.Contains(fits, strings.TrimSuffix(before, tag)):
		return before
	}
	return slices.Min(fits) + tag
}

// of is what is said of a node, a link or a pattern.
func (p Parents) of(node string) string {
	if link, named := p[node]; named {
		return link
	}
	return p[OtherNodes]
}

// SharedLink is a link that this network and another both stand on, or "". Two patterns may mean
// the same link without being the same.
func (s NetworkSpec) SharedLink(o NetworkSpec) string {
	if !s.IsOnHostSegment() || !o.IsOnHostSegment() {
		return ""
	}
	if s.Parent() != "" && s.Parent() == o.Parent() {
		return s.Parent()
	}
	for _, node := range slices.Concat(slices.Sorted(maps.Keys(s.Parents)),
		slices.Sorted(maps.Keys(o.Parents))) {
		if link := s.Parents.of(node); link != "" && link == o.Parents.of(node) {
			return link
		}
	}
	return ""
}

func (p Parents) validate() error {
	for node, link := range p {
		_, bad := path.Match(link, "")
		if link == "" || len(link) > 64 || bad != nil || strings.ContainsAny(link, "/ ") {
			return Errorf(Invalid, "parent %q is no link; write it as eth0, eth0.10 for a VLAN, or en* for the first that is called so", link)
		}
		if node != OtherNodes && strings.ContainsAny(link, `*?[`) {
			return Errorf(Invalid,
				"parent %s of node %s is a pattern; name its link, or leave out the node", link,
				node)
		}
	}
	return nil
}
