package policy

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Standing is what the rules of an enforced policy grant a workload.
type Standing struct {
	inbound, outbound []int    // indexes of the rules that select it
	tags, unusedTags  []string // no rule names the latter
}

// StandingOf returns the standing of a workload under a policy, which must not be nil.
func StandingOf(p *overlay.NetworkPolicy, r *overlay.Record) Standing {
	s := Standing{tags: r.Tags}
	parties := PartiesOf(r)
	selects := func(selector overlay.Selector) bool {
		return slices.ContainsFunc(parties, func(party Party) bool { return party.Is(selector) })
	}
	for i, rule := range p.Allow {
		if slices.ContainsFunc(rule.To, selects) {
			s.inbound = append(s.inbound, i)
		}
		if slices.ContainsFunc(rule.From, selects) {
			s.outbound = append(s.outbound, i)
		}
	}

	used := usedTags(p)
	for _, tag := range r.Tags {
		if _, isUsed := used[tag]; !isUsed {
			s.unusedTags = append(s.unusedTags, tag)
		}
	}
	return s
}

// IsReachable reports whether any rule allows connections to the workload.
func (s Standing) IsReachable() bool { return len(s.inbound) > 0 }

// IsIsolated reports whether no rule allows connections to or from the workload.
func (s Standing) IsIsolated() bool { return len(s.inbound)+len(s.outbound) == 0 }

// FallsShortOf reports whether a workload cannot do the work of a replica. Having fewer rules may be
// intended, so that counts only if nothing can reach it any more, or if its tags look like a mistake.
func (s Standing) FallsShortOf(replica Standing) bool {
	lacksRule := hasMore(replica.inbound, s.inbound) || hasMore(replica.outbound, s.outbound)
	lostClients := replica.IsReachable() && !s.IsReachable()
	isMistagged := len(s.tags) == 0 || hasMore(s.unusedTags, replica.tags)
	return lacksRule && (lostClients || s.IsIsolated() || isMistagged)
}

// hasMore reports whether list has an element that other lacks.
func hasMore[T comparable](list, other []T) bool {
	return slices.ContainsFunc(list, func(v T) bool { return !slices.Contains(other, v) })
}
