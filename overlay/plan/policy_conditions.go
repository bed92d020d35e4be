package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

// hasTagConditions reports whether a selector requires several tags, or excludes one.
func hasTagConditions(s overlay.Selector) bool {
	return s.HasConditions() && (s.Kind == overlay.SelectAny || s.Kind == overlay.SelectTag)
}

// narrowedSelectors translates a selector that has conditions.
func narrowedSelectors(s overlay.Selector) (all []datapath.Selector) {
	if hasTagConditions(s) {
		return []datapath.Selector{{Kind: datapath.SelectTag, Name: s.String()}} // see derivedTags
	}

	var excluded []netip.Prefix
	for c := range s.Conditions() {
		excluded = append(excluded, c.Term.Prefix)
	}
	except := datapath.ListOf(excluded...)
	if s.Kind == overlay.SelectCIDR {
		return []datapath.Selector{{Kind: datapath.SelectPrefix, Prefix: s.Prefix, Except: except}}
	}

	kind := datapath.SelectOutsidePrefix
	if s.Kind == overlay.SelectHost {
		kind = datapath.SelectHostPrefix
	}
	for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		all = append(all, datapath.Selector{Kind: kind, Prefix: netip.PrefixFrom(family, 0), Except: except})
	}
	return all
}

// derivedTags gives a member one more tag for each selector with tag conditions that matches it, named
// like the selector. The kernel thus never tests for the absence of a tag, and an endpoint whose record
// has not arrived matches no exclusion.
type derivedTags struct {
	selectors []overlay.Selector
	cache     map[[2]datapath.List[string]][]string // by effective and ignored tags
}

func newDerivedTags(p *overlay.NetworkPolicy) derivedTags {
	d := derivedTags{cache: map[[2]datapath.List[string]][]string{}}
	seen := map[overlay.Selector]bool{}
	for s := range p.Selectors() {
		if hasTagConditions(s) && !seen[s] {
			seen[s] = true
			d.selectors = append(d.selectors, s)
		}
	}
	return d
}

// addTo returns a member's effective tags, followed by the derived ones.
func (d derivedTags) addTo(tags, ignored []string) []string {
	if len(d.selectors) == 0 {
		return tags
	}
	key := [2]datapath.List[string]{datapath.ListOf(tags...), datapath.ListOf(ignored...)}
	if all, cached := d.cache[key]; cached {
		return all
	}

	all := slices.Clone(tags)
	member := policy.Party{Kind: policy.Workload, Tags: tags, IgnoredTags: ignored}
	for _, s := range d.selectors {
		if member.Is(s) {
			all = append(all, s.String())
		}
	}
	d.cache[key] = all
	return all
}
