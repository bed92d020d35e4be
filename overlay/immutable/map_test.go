package immutable

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// A Map behaves like a Go map, and is unaffected by the maps derived from it.
func TestMap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type version struct {
			got  Map[string, int]
			want map[string]int
		}
		all := []version{{want: map[string]int{}}}
		for i := range rapid.IntRange(1, 20).Draw(t, "changes") {
			from := all[rapid.IntRange(0, len(all)-1).Draw(t, "from")]
			next := version{want: maps.Clone(from.want)}
			key := rapid.Custom(func(t *rapid.T) string { return fmt.Sprint(rapid.IntRange(0, 200).Draw(t, "key")) })
			deleted, entries := rapid.SliceOf(key).Draw(t, "gone"), map[string]int{}
			for _, k := range deleted {
				delete(next.want, k)
			}
			for _, k := range rapid.SliceOf(key).Draw(t, "rows") {
				entries[k], next.want[k] = i, i
			}
			next.got = from.got.With(deleted, maps.All(entries))
			all = append(all, next)
		}
		for _, v := range all {
			if got := maps.Collect(v.got.All()); !maps.Equal(got, v.want) || v.got.Len() != len(v.want) {
				t.Fatalf("%v, want %v", got, v.want)
			}
			for k, want := range v.want {
				if v.got.At(k) != want {
					t.Fatalf("%s is %d, want %d", k, v.got.At(k), want)
				}
			}
			var keys []string
			for k := range v.got.All() {
				keys = append(keys, k)
			}
			if _, found := v.got.Get("none"); found || !slices.IsSorted(keys) {
				t.Fatalf("missing key found: %v; keys (want sorted): %v", found, keys)
			}
		}
	})
}

func TestJSON(t *testing.T) {
	type state struct {
		Rows Map[string, []string] `json:"rows"`
		More Map[string, int]      `json:"more,omitzero"`
	}
	type plain struct {
		Rows map[string][]string `json:"rows"`
		More map[string]int      `json:"more,omitempty"`
	}
	for _, want := range []plain{
		{},
		{Rows: map[string][]string{}, More: map[string]int{}},
		{Rows: map[string][]string{"b<": {"x&"}, "a": nil}, More: map[string]int{"one": 1}},
	} {
		text, err := json.Marshal(want)
		if err != nil {
			t.Fatal(err)
		}
		var f state
		if err := json.Unmarshal(text, &f); err != nil {
			t.Fatal(err)
		}
		if again, err := json.Marshal(f); err != nil || string(again) != string(text) {
			t.Errorf("%s, %v; want %s", again, err, text)
		}
	}
	if err := json.Unmarshal([]byte(`{"rows":[]}`), &state{}); err == nil {
		t.Error("a JSON array was accepted as a map")
	}
}
