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
	if len(old) > 0 && len(old) == len(cur) && &old[0] == &cur[0] {
		return
	}

	for old, cur = skipCommon(old, cur); len(old) > 0 || len(cur) > 0; old, cur = skipCommon(old, cur) {
		order := 0 // negative if old[0] comes first, positive if cur[0] does
		switch {
		case len(cur) == 0:
			order = -1
		case len(old) == 0:
			order = 1
		default:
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
			fn(old[0], cur[0])
			old, cur = old[1:], cur[1:]
		}
	}
}

// skipCommon returns two lists without their common prefix.
func skipCommon(a, b []*Claim) ([]*Claim, []*Claim) {
	const block = 64 // arrays are compared as memory, which is several times faster than a loop
	for len(a) >= block && len(b) >= block && *(*[block]*Claim)(a) == *(*[block]*Claim)(b) {
		a, b = a[block:], b[block:]
	}
	for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	return a, b
}
