// Package claims derives lists from a network's sorted claims, and keeps them up to date by
// examining only the claims that have changed.
package claims

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Filter selects or replaces the claims of successive lists. The zero value is ready to use. Reset it
// to that whenever the function that Update gets may give another result for the same claim.
type Filter struct {
	in, out []*overlay.Claim
}

// Update returns the non-nil results of keep for the claims, which are sorted and immutable. keep may
// return a copy with the same endpoint and owner. The result is immutable, and is the same slice as
// before if it has not changed.
func (f *Filter) Update(all []*overlay.Claim, keep func(*overlay.Claim) *overlay.Claim) []*overlay.Claim {
	var next []*overlay.Claim // nil until the first change
	rest := f.out             // not yet copied to next
	overlay.ClaimChanges(f.in, all, func(before, after *overlay.Claim) {
		var kept *overlay.Claim
		if after != nil {
			before, kept = after, keep(after)
		}
		i, wasKept := slices.BinarySearchFunc(rest, before, overlay.CompareClaims)
		if !wasKept && kept == nil {
			return
		}

		if next == nil {
			next = make([]*overlay.Claim, 0, len(rest)+1)
		}
		next, rest = append(next, rest[:i]...), rest[i:]
		if wasKept {
			rest = rest[1:]
		}
		if kept != nil {
			next = append(next, kept)
		}
	})

	f.in = all
	if next != nil {
		f.out = append(next, rest...)
	}
	return f.out
}

// Where is Update for a function that only selects.
func (f *Filter) Where(all []*overlay.Claim, selects func(*overlay.Claim) bool) []*overlay.Claim {
	return f.Update(all, func(c *overlay.Claim) *overlay.Claim {
		if selects(c) {
			return c
		}
		return nil
	})
}

// Of returns the claims to one endpoint ID in a sorted list. There are several only if a node has
// copied another's ID.
func Of(all []*overlay.Claim, id overlay.EndpointID) []*overlay.Claim {
	first, _ := slices.BinarySearchFunc(all, &overlay.Claim{Record: overlay.Record{Endpoint: id}}, overlay.CompareClaims)
	end := first
	for end < len(all) && all[end].Record.Endpoint == id {
		end++
	}
	return all[first:end]
}
