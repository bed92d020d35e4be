package claims

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// A Filter gives the same result as filtering each list, examines only new claims, and leaves earlier
// results alone.
func TestFilter(t *testing.T) {
	isEven := func(c *overlay.Claim) bool { return c.Record.Number%2 == 0 }
	rapid.Check(t, func(t *rapid.T) {
		var f Filter
		var lastGot, lastWant []*overlay.Claim
		live, examined := map[int]*overlay.Claim{}, map[*overlay.Claim]bool{}
		for range 10 {
			for key, number := range rapid.MapOf(rapid.IntRange(0, 20), rapid.Uint64Range(0, 4)).Draw(t, "changes") {
				live[key] = &overlay.Claim{Record: overlay.Record{
					Endpoint: overlay.EndpointID(fmt.Sprint(key / 2)), Owner: overlay.NodeID(fmt.Sprint(key % 2)), Number: number,
				}}
				if number == 0 {
					delete(live, key)
				}
			}

			all := slices.SortedFunc(maps.Values(live), overlay.CompareClaims)
			got := f.Where(all, func(c *overlay.Claim) bool {
				if examined[c] {
					t.Fatalf("%+v was examined twice", c.Record)
				}
				examined[c] = true
				return isEven(c)
			})
			want := slices.DeleteFunc(slices.Clone(all), func(c *overlay.Claim) bool { return !isEven(c) })
			if !slices.Equal(got, want) || !slices.Equal(lastGot, lastWant) {
				t.Fatalf("got %v, want %v", got, want)
			}
			lastGot, lastWant = got, want

			others := func(c *overlay.Claim) bool { return c.Record.Endpoint != "3" }
			if got, want := Of(all, "3"), slices.DeleteFunc(slices.Clone(all), others); !slices.Equal(got, want) {
				t.Fatalf("Of returned %v, want %v", got, want)
			}
		}
	})
}
