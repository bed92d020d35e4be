package access

import (
	"reflect"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/claims"
)

// Claims returns the claims that count under a policy: those of the nodes that it admits, each with
// only the tags that its owner may assign. It does not modify its arguments.
func Claims(p *overlay.NetworkPolicy, nodes map[overlay.NodeID]overlay.Node, all []*overlay.Claim) []*overlay.Claim {
	return new(ClaimFilter).Apply(p, nodes, all)
}

// ClaimFilter is [Claims] for successive lists of claims. It examines only those that have changed, and
// returns the same pointer for as long as a claim and its effective tags stay the same. The zero value is
// ready to use.
type ClaimFilter struct {
	policy  *overlay.NetworkPolicy
	nodes   map[overlay.NodeID]overlay.Node
	filter  claims.Filter
	counted []*overlay.Claim // the last result
}

// Apply returns the same as [Claims]. Its arguments are immutable.
func (f *ClaimFilter) Apply(
	p *overlay.NetworkPolicy, nodes map[overlay.NodeID]overlay.Node, all []*overlay.Claim,
) []*overlay.Claim {
	if !p.RestrictsNodes() {
		*f = ClaimFilter{}
		return all
	}
	if !reflect.DeepEqual(p, f.policy) || !reflect.DeepEqual(nodes, f.nodes) { // quick for the same values
		f.filter = claims.Filter{}
	}

	f.policy, f.nodes = p, nodes
	f.counted = f.filter.Update(all, f.effective)
	return f.counted
}

// effective returns a claim with only the tags that count, or nil if the policy excludes its owner.
func (f *ClaimFilter) effective(c *overlay.Claim) *overlay.Claim {
	owner := f.nodes[c.Record.Owner]
	if !f.policy.AdmitsNode(owner) {
		return nil
	}
	tags := Tags(f.policy, owner, c.Record.Tags)
	if len(tags) == len(c.Record.Tags) {
		return c
	}

	trimmed := new(*c)
	trimmed.Record.Tags = tags
	trimmed.Record.IgnoredTags = IgnoredTags(c.Record.Tags, tags)
	i, found := slices.BinarySearchFunc(f.counted, c, overlay.CompareClaims)
	if found && reflect.DeepEqual(f.counted[i], trimmed) {
		return f.counted[i]
	}
	return trimmed
}
