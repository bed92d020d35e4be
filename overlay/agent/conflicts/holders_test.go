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
		has, before := map[string]overlay.NodeID{}, map[string]map[overlay.NodeID]bool{}
		for range rapid.IntRange(1, 20).Draw(t, "turns") {
			said := map[string]map[overlay.NodeID]bool{}
			for _, what := range []string{"x", "y"} {
				said[what] = map[overlay.NodeID]bool{}
				for _, id := range rapid.SliceOfN(rapid.SampledFrom([]overlay.NodeID{
					"a", "b",
					"c",
				}), 0, 3).Draw(t, what) {
					said[what][id] = true
				}
			}
			told := func(tell func(string, overlay.NodeID),
				said map[string]map[overlay.NodeID]bool,
			) {
				for what, nodes := range said {
					for id := range nodes {
						tell(what, id)
					}
				}
			}
			if rapid.Bool().Draw(t, "add before remove") {
				told(h.add, said)
				told(h.remove, before)
			} else {
				told(h.remove, before)
				told(h.add, said)
			}
			before = said
			late := h.settle(number)
			want := map[string]bool{}
			for what, nodes := range said {
				if !nodes[has[what]] {
					delete(has, what)
					for id := range nodes {
						if first, held := has[what]; !held || id < first {
							has[what] = id
						}
					}
				}
				for id := range nodes {
					if id != has[what] {
						want[fmt.Sprint(what, has[what], id)] = true
					}
				}
			}
			got := map[string]bool{}
			for _, d := range late {
				got[fmt.Sprint(d.what, d.first, d.late)] = true
			}
			if !maps.Equal(got, want) {
				t.Fatalf("claims %v: disputes are %v, want %v", said, got, want)
			}
		}
	})
}
