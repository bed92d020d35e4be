package datapath

import "maps"

// object describes a kind of kernel object, and how a State clones, compares and prints it.
type object struct {
	clone func(to, from *State)
	drift func(cached, observed *State, counts map[string]uint64) // adds the rows that differ
	lines func(*State) []string
}

// objects lists every kind of kernel object. Each kind has its own file with its type, key,
// operations, part of Diff and events. Kinds that State keeps in a plain map use rows; tables and
// egress define their own functions. All nftables features that implement Table are one kind.
var objects = []object{
	rows(func(s *State) *map[string]Namespace { return &s.Namespaces }),
	rows(func(s *State) *map[LinkKey]LinkState { return &s.Links }),
	rows(func(s *State) *map[LinkKey]SourceGuard { return &s.SourceGuards }),
	rows(func(s *State) *map[AddressKey]Address { return &s.Addresses }),
	rows(func(s *State) *map[NeighborKey]Neighbor { return &s.Neighbors }),
	rows(func(s *State) *map[FDBKey]FDBEntry { return &s.FDB }),
	rows(func(s *State) *map[RouteKey]Route { return &s.Routes }),
	rows(func(s *State) *map[RuleKey]Rule { return &s.Rules }),
	rows(func(s *State) *map[WGPeerKey]WGPeer { return &s.WGPeers }),
	tables,
	egress,
}

// row is an object stored in one of State's maps.
type row[R any] interface {
	object() string
	same(R) bool // compares with a row of the same key
	line() string
}

// rows returns the object kind for one of State's maps.
func rows[K comparable, R row[R]](of func(*State) *map[K]R) object {
	var none R
	return object{
		clone: func(to, from *State) { *of(to) = cloneMap(*of(from)) },
		drift: func(cached, observed *State, counts map[string]uint64) {
			if n := differing(*of(cached), *of(observed), R.same); n > 0 {
				counts[none.object()] += n
			}
		},
		lines: func(s *State) (out []string) {
			for _, r := range *of(s) {
				out = append(out, r.line())
			}
			return out
		},
	}
}

// cloneMap returns a copy of m. Unlike maps.Clone, it never returns nil.
func cloneMap[K comparable, V any](m map[K]V) map[K]V {
	out := make(map[K]V, len(m))
	maps.Copy(out, m)
	return out
}
