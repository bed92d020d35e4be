package datapath

import "maps"

// object is a kind of kernel object, with what a State does with each kind.
type object struct {
	name  string // as differences are counted
	clone func(to, from *State)
	drift func(believed, seen *State) uint64 // in how many rows two states differ
	lines func(*State) []string
}

// objects are all kinds of kernel objects. Each has a file of its own, with its type, its key, the
// operations on it, its part of Diff, and its news. A kind of which a State has a map is a row of
// rows; another says itself how it is cloned and compared, as egress does.
var objects = []object{
	rows(func(s *State) *map[string]Namespace { return &s.Namespaces }),
	rows(func(s *State) *map[LinkKey]LinkState { return &s.Links }),
	rows(func(s *State) *map[LinkKey]SourceGuard { return &s.SourceGuards }),
	rows(func(s *State) *map[AddressKey]Address { return &s.Addresses }),
	rows(func(s *State) *map[NeighborKey]Neighbor { return &s.Neighbors }),
	rows(func(s *State) *map[FDBKey]FDBEntry { return &s.FDB }),
	rows(func(s *State) *map[RouteKey]Route { return &s.Routes }),
	rows(func(s *State) *map[RuleKey]Rule { return &s.Rules }),
	rows(func(s *State) *map[WGPeerKey]WGPeerState { return &s.WGPeers }),
	egress,
	publishedPorts,
	filters,
}

// row is an object as a State has it.
type row[R any] interface {
	object() string
	same(R) bool // as another with its key
	line() string
}

// rows is a kind of object of which a State has a map.
func rows[K comparable, R row[R]](of func(*State) *map[K]R) object {
	var none R
	return object{
		name:  none.object(),
		clone: func(to, from *State) { *of(to) = copied(*of(from)) },
		drift: func(believed, seen *State) uint64 {
			return differing(*of(believed), *of(seen), R.same)
		},
		lines: func(s *State) (out []string) {
			for _, r := range *of(s) {
				out = append(out, r.line())
			}
			return out
		},
	}
}

// copied is a copy of a map, which is not nil.
func copied[K comparable, V any](m map[K]V) map[K]V {
	out := make(map[K]V, len(m))
	maps.Copy(out, m)
	return out
}
