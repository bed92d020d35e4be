package pair

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// RankRelays returns all nodes in the order in which a pair prefers them as its relay: those that are
// relays for NATed nodes anyway, then by the same criteria. Drained nodes may be about to stop, and
// come last.
func RankRelays(nodes map[overlay.NodeID]overlay.Node) []overlay.NodeID {
	rank := func(n overlay.Node) int {
		switch {
		case n.Availability == overlay.Drain:
			return 4
		case n.NATed():
			return 3
		}
		return overlay.RelayRank(n)
	}
	return slices.SortedFunc(maps.Keys(nodes), func(a, b overlay.NodeID) int {
		x, y := nodes[a], nodes[b]
		return cmp.Or(rank(x)-rank(y), cmp.Compare(x.Number, y.Number), cmp.Compare(a, b))
	})
}
