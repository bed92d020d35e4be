package datapath

import (
	"slices"
)

// NoteApplied records that all operations for c have succeeded. The next Diff then compares only
// the objects in which its Config differs from c. The caller must not modify c afterwards. Apply
// clears the record.
func (s *State) NoteApplied(c *Config) { s.applied = c }

// narrowed holds a State and a Config without the objects that are unchanged since the last applied
// Config.
type narrowed struct {
	have         *State
	want         *Config
	entriesMatch bool // see hasEntriesOf
}

// narrow fails if the last applied Config is unknown.
func narrow(have *State, want *Config) (_ narrowed, ok bool) {
	last := have.applied
	if last == nil {
		return narrowed{}, false
	}

	h, w := *have, *want
	h.Namespaces, w.Namespaces = changedRows(h.Namespaces, last.Namespaces, w.Namespaces,
		func(n Namespace) string { return n.Name })
	h.Links, w.Links = changedRows(h.Links, last.Links, w.Links, Link.Key)
	h.Addresses, w.Addresses = changedRows(h.Addresses, last.Addresses, w.Addresses, Address.Key)
	h.Routes, w.Routes = changedRows(h.Routes, last.Routes, w.Routes, Route.Key)
	h.Rules, w.Rules = changedRows(h.Rules, last.Rules, w.Rules, Rule.Key)
	if len(h.SourceGuards) == len(last.SourceGuards) {
		var old []SourceGuard
		old, w.SourceGuards = withoutCommonFunc(last.SourceGuards, w.SourceGuards,
			func(a, b SourceGuard) bool { return a.Key() == b.Key() && a.same(b) })
		h.SourceGuards = rowsOf(h.SourceGuards, SourceGuard.Key, old, w.SourceGuards)
	}
	if len(h.WGPeers) == len(last.WGPeers) && SameRows(last.WGPeers, w.WGPeers) {
		h.WGPeers, w.WGPeers = nil, nil
	}

	fdb, neighbors := changedEntries(last, want)
	h.FDB, w.FDB = pickRows(h.FDB, FDBEntry.Key, fdb.before, fdb.after), fdb.after
	h.Neighbors, w.Neighbors = pickRows(h.Neighbors, Neighbor.Key, neighbors.before, neighbors.after), neighbors.after
	w.Remote = nil

	return narrowed{have: &h, want: &w, entriesMatch: have.hasEntriesOf(last)}, true
}

// hasEntriesOf reports whether the FDB and neighbour entries correspond to those of the applied Config one to
// one. They do not while some are kept, or if the Config has a key twice.
func (s *State) hasEntriesOf(applied *Config) bool {
	fdb, neighbors := applied.CountEntries()
	return fdb == len(s.FDB) && neighbors == len(s.Neighbors)
}

// suffices reports whether a narrowed comparison has found the same operations as a full one would.
func (n narrowed) suffices(d *differ) bool {
	removesEntry := func(op Op) bool {
		switch op.(type) {
		case DelFDB, DelNeighbor: // an unchanged row may have the same key
			return true
		}
		return false
	}
	return !d.changesOtherRows() && (n.entriesMatch || !slices.ContainsFunc(d.ops, removesEntry))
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
	last, want = WithoutCommon(last, want)
	return rowsOf(have, key, last, want), want
}

// WithoutCommon returns two versions of an immutable list without their common prefix and suffix.
func WithoutCommon[R comparable](a, b []R) ([]R, []R) {
	if SameRows(a, b) {
		return nil, nil
	}

	// Unlike withoutCommonFunc, this copies no rows, of which there may be thousands.
	for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for len(a) > 0 && len(b) > 0 && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return a, b
}

// SameRows reports whether two lists in a Config are the same slice. A Config is immutable, so they
// are then equal.
func SameRows[R any](a, b []R) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

// rowsOf returns the rows of have whose keys are in last or in want.
func rowsOf[K comparable, R, S any](have map[K]S, key func(R) K, last, want []R) map[K]S {
	if len(last) == len(have) {
		return have
	}
	return pickRows(have, key, last, want)
}

// pickRows is like rowsOf, but last need not be part of have.
func pickRows[K comparable, R, S any](have map[K]S, key func(R) K, last, want []R) map[K]S {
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

// withoutCommonFunc is like WithoutCommon, but compares rows with a function.
func withoutCommonFunc[R any](a, b []R, equal func(a, b R) bool) ([]R, []R) {
	for len(a) > 0 && len(b) > 0 && equal(a[0], b[0]) {
		a, b = a[1:], b[1:]
	}
	for len(a) > 0 && len(b) > 0 && equal(a[len(a)-1], b[len(b)-1]) {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return a, b
}
