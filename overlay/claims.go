package overlay

import "cmp"

// CompareClaims orders the claims of a network by endpoint, then by owner.
func CompareClaims(a, b *Claim) int {
	return cmp.Or(cmp.Compare(a.Record.Endpoint, b.Record.Endpoint),
		cmp.Compare(a.Record.Owner, b.Record.Owner))
}

// ClaimChanges compares two sorted lists of a network's claims and calls fn for each difference.
// old is nil for an added claim, and cur is nil for a removed one. Claims are immutable, so
// unchanged ones are recognized by pointer.
func ClaimChanges(old, cur []*Claim, fn func(old, cur *Claim)) {
	for len(old) > 0 || len(cur) > 0 {
		order := 0 // negative if old[0] comes first, positive if cur[0] does
		switch {
		case len(cur) == 0:
			order = -1
		case len(old) == 0:
			order = 1
		case old[0] != cur[0]:
			order = CompareClaims(old[0], cur[0])
		}

		switch {
		case order < 0:
			fn(old[0], nil)
			old = old[1:]
		case order > 0:
			fn(nil, cur[0])
			cur = cur[1:]
		default:
			if old[0] != cur[0] {
				fn(old[0], cur[0])
			}
			old, cur = old[1:], cur[1:]
		}
	}
}
