package policy

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// maxText limits a node selector, and a test's source or destination, in bytes. These are read again
// for every endpoint or destination, so their length multiplies the cost of a policy.
const maxText = 4096

func checkLength(what, text string) error {
	if len(text) > maxText {
		return overlay.Errorf(overlay.Invalid,
			"%s %.40q is too long (%d bytes); use at most %d", what, text, len(text), maxText)
	}
	return nil
}

// checkLengths applies maxText to a new policy, which may be nil. It is not part of Validate, because
// stored policies and Raft logs may predate the limit.
func checkLengths(p *overlay.NetworkPolicy) error {
	if p == nil {
		return nil
	}

	err := checkLength("node selector", string(p.Nodes))
	for _, tag := range slices.Sorted(maps.Keys(p.Tags)) {
		err = cmp.Or(err, checkLength("node selector", string(p.Tags[tag])))
	}
	for _, t := range p.Tests {
		err = cmp.Or(err, checkLength("source", t.From))
		for _, target := range slices.Concat(t.Allow, t.Deny) {
			err = cmp.Or(err, checkLength("destination", target))
		}
	}
	return err
}
