package conflicts

import (
	"fmt"
	"maps"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// For any order of claims and withdrawals, the holder keeps a value until it withdraws. Among
// simultaneous claims, the node that joined first wins.
func TestFirstClaimantWins(t *testing.T) {
	number := func(id overlay.NodeID) uint32 { return uint32(id[0]) }
	rapid.Check(t, func(t *rapid.T) {
		var h holders[string]
		owner, before := map[string]overlay.NodeID{}, map[string]map[overlay.NodeID]bool{}
		for range rapid.IntRange(1, 20).Draw(t, "turns") {
			claims := map[string]map[overlay.NodeID]bool{}
			for _, value := range []string{"x", "y"} {
				claims[value] = map[overlay.NodeID]bool{}
				for _, id := range rapid.SliceOfN(rapid.SampledFrom([]overlay.NodeID{
					"a", "b",
					"c",
				}), 0, 3).Draw(t, value) {
					claims[value][id] = true
				}
			}
			forEach := func(apply func(string, overlay.NodeID),
				claims map[string]map[overlay.NodeID]bool,
			) {
				for value, nodes := range claims {
					for id := range nodes {
						apply(value, id)
					}
				}
			}
			if rapid.Bool().Draw(t, "add before remove") {
				forEach(h.add, claims)
				forEach(h.remove, before)
			} else {
				forEach(h.remove, before)
				forEach(h.add, claims)
			}
			before = claims
			disputes := h.resolve(number)
			want := map[string]bool{}
			for value, nodes := range claims {
				if !nodes[owner[value]] {
					delete(owner, value)
					for id := range nodes {
						if first, held := owner[value]; !held || id < first {
							owner[value] = id
						}
					}
				}
				for id := range nodes {
					if id != owner[value] {
						want[fmt.Sprint(value, owner[value], id)] = true
					}
				}
			}
			got := map[string]bool{}
			for _, d := range disputes {
				got[fmt.Sprint(d.value, d.first, d.later)] = true
			}
			if !maps.Equal(got, want) {
				t.Fatalf("claims %v: disputes are %v, want %v", claims, got, want)
			}
		}
	})
}
