package access

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Claims returns the claims that count under a policy: those of the nodes that it admits, each with
// only the tags that its owner may assign. It does not modify its arguments.
func Claims(
	p *overlay.NetworkPolicy, nodes map[overlay.NodeID]overlay.Node, claims []*overlay.Claim,
) []*overlay.Claim {
	return new(ClaimFilter).Apply(p, nodes, claims)
}

// ClaimFilter is [Claims] for callers that compare claims by pointer: it returns the same pointer
// for as long as a claim and its effective tags stay the same. The zero value is ready to use.
type ClaimFilter struct {
	trimmed map[*overlay.Claim]*overlay.Claim // the copies with fewer tags, by original
}

// Apply returns the same as [Claims].
func (f *ClaimFilter) Apply(
	p *overlay.NetworkPolicy, nodes map[overlay.NodeID]overlay.Node, claims []*overlay.Claim,
) []*overlay.Claim {
	previous := f.trimmed
	if !p.RestrictsNodes() {
		f.trimmed = nil
		return claims
	}
	f.trimmed = map[*overlay.Claim]*overlay.Claim{}

	out := make([]*overlay.Claim, 0, len(claims))
	var owner overlay.Node
	var admitted bool
	for i, c := range claims {
		// Consecutive claims often have the same owner.
		if i == 0 || c.Record.Owner != claims[i-1].Record.Owner {
			owner = nodes[c.Record.Owner]
			admitted = p.AdmitsNode(owner)
		}
		if !admitted {
			continue
		}

		if tags := Tags(p, owner, c.Record.Tags); len(tags) < len(c.Record.Tags) {
			trimmed := previous[c]
			if trimmed == nil || !slices.Equal(trimmed.Record.Tags, tags) {
				trimmed = new(*c)
				trimmed.Record.Tags = tags
				trimmed.Record.IgnoredTags = IgnoredTags(c.Record.Tags, tags)
			}
			f.trimmed[c] = trimmed
			c = trimmed
		}
		out = append(out, c)
	}
	return out
}
