package datapath

import (
	"iter"
	"slices"
)

// Groups is a long list in short, immutable groups. Successive versions share the groups that have not
// changed, so each stage finds the changes without visiting the other rows (decision 96).
type Groups[R any] [][]R

// Len returns the number of rows.
func (g Groups[R]) Len() (n int) {
	for _, rows := range g {
		n += len(rows)
	}
	return n
}

// All yields the rows, which the caller must not modify.
func (g Groups[R]) All() iter.Seq[*R] {
	return func(yield func(*R) bool) {
		for _, rows := range g {
			for i := range rows {
				if !yield(&rows[i]) {
					return
				}
			}
		}
	}
}

// Group returns the group with an index, which is empty if g has fewer.
func (g Groups[R]) Group(i int) []R {
	if i >= len(g) {
		return nil
	}
	return g[i]
}

// Changed yields the index of each group that g does not share with an earlier version.
func (g Groups[R]) Changed(earlier Groups[R]) iter.Seq[int] {
	return func(yield func(int) bool) {
		if SameRows(g, earlier) {
			return
		}
		for i := range max(len(g), len(earlier)) {
			if !SameRows(g.Group(i), earlier.Group(i)) && !yield(i) {
				return
			}
		}
	}
}

// RemoteEntries holds the entries of one network's remote endpoints.
type RemoteEntries struct {
	NS        NS
	FDB       Groups[FDBEntry]
	Neighbors Groups[Neighbor]
}

// Flat returns c with the entries of Remote in FDB and Neighbors.
func (c *Config) Flat() *Config {
	if len(c.Remote) == 0 {
		return c
	}

	fdb, neighbors := [][]FDBEntry{c.FDB}, [][]Neighbor{c.Neighbors}
	for _, r := range c.Remote {
		fdb, neighbors = append(fdb, r.FDB...), append(neighbors, r.Neighbors...)
	}
	flat := *c
	flat.FDB, flat.Neighbors, flat.Remote = slices.Concat(fdb...), slices.Concat(neighbors...), nil
	return &flat
}

// AllNeighbors yields the neighbour entries, including those in Remote.
func (c *Config) AllNeighbors() iter.Seq[*Neighbor] {
	all := Groups[Neighbor]{c.Neighbors}
	for _, r := range c.Remote {
		all = append(all, r.Neighbors...)
	}
	return all.All()
}

// CountEntries returns the number of FDB and neighbour entries, including those in Remote.
func (c *Config) CountEntries() (fdb, neighbors int) {
	fdb, neighbors = len(c.FDB), len(c.Neighbors)
	for _, r := range c.Remote {
		fdb, neighbors = fdb+r.FDB.Len(), neighbors+r.Neighbors.Len()
	}
	return fdb, neighbors
}

// change holds the rows of one kind that may differ between two Configs.
type change[R comparable] struct{ before, after []R }

// add adds two versions of a list, without the rows at the start and the end that they have in common.
func (c *change[R]) add(before, after []R) {
	before, after = WithoutCommon(before, after)
	c.before, c.after = append(c.before, before...), append(c.after, after...)
}

func (c *change[R]) addGroups(before, after Groups[R]) {
	for i := range after.Changed(before) {
		c.add(before.Group(i), after.Group(i))
	}
}

// changedEntries returns the FDB and neighbour entries that may differ between two Configs.
func changedEntries(last, want *Config) (fdb change[FDBEntry], neighbors change[Neighbor]) {
	fdb.add(last.FDB, want.FDB)
	neighbors.add(last.Neighbors, want.Neighbors)

	earlier := make(map[NS]RemoteEntries, len(last.Remote))
	for _, r := range last.Remote {
		earlier[r.NS] = r
	}
	for _, r := range want.Remote {
		fdb.addGroups(earlier[r.NS].FDB, r.FDB)
		neighbors.addGroups(earlier[r.NS].Neighbors, r.Neighbors)
		delete(earlier, r.NS)
	}
	for _, r := range earlier {
		fdb.addGroups(r.FDB, nil)
		neighbors.addGroups(r.Neighbors, nil)
	}
	return fdb, neighbors
}
