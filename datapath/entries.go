package datapath

// entries holds the FDB or neighbour entries to compare.
type entries[K comparable, R any] struct {
	have  map[K]R
	want  []R
	found int // number of want found in have; stale entries exist only if have is larger
}

// NoteApplied records that s holds all of c's entries. If it holds no others, the next Diff
// compares only the entries in which its Config differs from c. The caller must not modify c
// afterwards. Apply clears the record.
func (s *State) NoteApplied(c *Config) { s.applied = c }

// findChangedEntries selects the entries to compare: those that differ from the last applied
// Config, or all of them if that is unknown or a link change flushes entries.
func (d *differ) findChangedEntries() {
	d.fdb = entries[FDBKey, FDBEntry]{have: d.have.FDB, want: d.want.FDB}
	d.neighbors = entries[NeighborKey, Neighbor]{have: d.have.Neighbors, want: d.want.Neighbors}
	last := d.have.applied
	if last == nil || len(d.deleted) > 0 || len(d.flushed) > 0 || anyTrue(d.moved) ||
		anyTrue(d.macChanged) ||
		len(last.FDB) != len(d.have.FDB) || len(last.Neighbors) != len(d.have.Neighbors) {
		return
	}
	d.fdb = trimCommon(last.FDB, d.want.FDB, FDBEntry.Key)
	d.neighbors = trimCommon(last.Neighbors, d.want.Neighbors, Neighbor.Key)
}

func anyTrue(links map[LinkKey]bool) bool {
	for _, is := range links {
		if is {
			return true
		}
	}
	return false
}

// trimCommon returns the entries that remain after dropping the common prefix and suffix of two
// lists.
func trimCommon[K, R comparable](last, want []R, key func(R) K) entries[K, R] {
	for len(last) > 0 && len(want) > 0 && last[0] == want[0] {
		last, want = last[1:], want[1:]
	}
	for len(last) > 0 && len(want) > 0 && last[len(last)-1] == want[len(want)-1] {
		last, want = last[:len(last)-1], want[:len(want)-1]
	}
	e := entries[K, R]{have: make(map[K]R, len(last)), want: want}
	for _, r := range last {
		e.have[key(r)] = r
	}
	return e
}

// stale returns the entries that exist but are not desired, sorted.
func (e *entries[K, R]) stale(key func(R) K, compare func(a, b K) int) []R {
	if e.found == len(e.have) {
		return nil
	}
	return stale(e.have, e.want, key, compare)
}
