package datapath

import (
	"slices"
)

// NoteApplied records that all operations for c have succeeded. The next Diff then compares only
// the objects in which its Config differs from c. The caller must not modify c afterwards. Apply
// clears the record.
func (s *State) NoteApplied(c *Config) { s.applied = c }

// narrow returns have and want without the objects that are unchanged since the last applied Config.
// ok is false if that Config is unknown, or if have may hold stale entries that are now due for
// removal.
func narrow(have *State, want *Config) (_ *State, _ *Config, ok bool) {
	last := have.applied
	if last == nil {
		return nil, nil, false
	}
	before, _ := withoutCommon(last.Namespaces, want.Namespaces, equal)
	if slices.ContainsFunc(before, func(n Namespace) bool { return n.Partial }) {
		return nil, nil, false
	}

	h, w := *have, *want
	h.Namespaces, w.Namespaces = changedRows(h.Namespaces, last.Namespaces, w.Namespaces,
		func(n Namespace) string { return n.Name })
	h.Links, w.Links = changedRows(h.Links, last.Links, w.Links, Link.Key)
	h.Addresses, w.Addresses = changedRows(h.Addresses, last.Addresses, w.Addresses, Address.Key)
	h.Neighbors, w.Neighbors = changedRows(h.Neighbors, last.Neighbors, w.Neighbors, Neighbor.Key)
	h.FDB, w.FDB = changedRows(h.FDB, last.FDB, w.FDB, FDBEntry.Key)
	h.Routes, w.Routes = changedRows(h.Routes, last.Routes, w.Routes, Route.Key)
	h.Rules, w.Rules = changedRows(h.Rules, last.Rules, w.Rules, Rule.Key)
	if len(h.SourceGuards) == len(last.SourceGuards) {
		var old []SourceGuard
		old, w.SourceGuards = withoutCommon(last.SourceGuards, w.SourceGuards,
			func(a, b SourceGuard) bool { return a.Key() == b.Key() && a.same(b) })
		h.SourceGuards = rowsOf(h.SourceGuards, SourceGuard.Key, old, w.SourceGuards)
	}
	return &h, &w, true
}

// changesOtherRows reports whether the operations make the kernel flush rows that did not change in
// the Config. They must be written again, so a narrowed comparison is not enough.
func (d *differ) changesOtherRows() bool {
	return len(d.added) > 0 && len(d.deleted) > 0 || len(d.flushed) > 0 || anyTrue(d.moved) ||
		anyTrue(d.macChanged)
}

func anyTrue(links map[LinkKey]bool) bool {
	for _, set := range links {
		if set {
			return true
		}
	}
	return false
}

// changedRows returns the observed and desired rows of one kind, without those at the start and the
// end that last and want have in common. It returns all rows if have does not correspond to last
// one to one, for example because last has a key twice.
func changedRows[K, R comparable, S any](
	have map[K]S, last, want []R, key func(R) K,
) (map[K]S, []R) {
	if len(have) != len(last) {
		return have, want
	}
	if SameRows(last, want) {
		return nil, nil
	}

	// Unlike withoutCommon, this copies no rows, of which there may be tens of thousands.
	for len(last) > 0 && len(want) > 0 && last[0] == want[0] {
		last, want = last[1:], want[1:]
	}
	for len(last) > 0 && len(want) > 0 && last[len(last)-1] == want[len(want)-1] {
		last, want = last[:len(last)-1], want[:len(want)-1]
	}
	return rowsOf(have, key, last, want), want
}

// SameRows reports whether two lists in a Config are the same slice. A Config is immutable, so they
// are then equal.
func SameRows[R any](a, b []R) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

// rowsOf returns the rows of have whose keys are in last or in want.
func rowsOf[K comparable, R, S any](have map[K]S, key func(R) K, last, want []R) map[K]S {
	if len(last) == len(have) {
		return have
	}

	rows := make(map[K]S, len(last))
	for _, list := range [][]R{last, want} {
		for _, r := range list {
			if row, ok := have[key(r)]; ok {
				rows[key(r)] = row
			}
		}
	}
	return rows
}

func equal[T comparable](a, b T) bool { return a == b }

// withoutCommon returns two lists without their common prefix and suffix.
func withoutCommon[R any](a, b []R, equal func(a, b R) bool) ([]R, []R) {
	for len(a) > 0 && len(b) > 0 && equal(a[0], b[0]) {
		a, b = a[1:], b[1:]
	}
	for len(a) > 0 && len(b) > 0 && equal(a[len(a)-1], b[len(b)-1]) {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return a, b
}
