package overlay

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestParseTags(t *testing.T) {
	for list, want := range map[string][]string{
		"": nil, " , ": nil, "web": {"web"}, "web, db,web": {"db", "web"}, "web+db Web": {"Web", "db", "web"},
	} {
		if got, err := ParseTags(list); err != nil || !slices.Equal(got, want) {
			t.Errorf("ParseTags(%q) = %q, %v; want %q", list, got, err, want)
		}
	}
	var many []string
	for i := range MaxTags + 1 {
		many = append(many, fmt.Sprint("t", i))
	}
	for list, want := range map[string]string{
		"tag:web": `use "web"`, "role=web": "invalid tag name", "*": "invalid tag name",
		strings.Repeat("x", 64): "too long", strings.Join(many, ","): "too many tags (33)",
	} {
		if _, err := ParseTags(list); KindOf(err) != Invalid || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseTags(%q): %v; want an error with %q", list, err, want)
		}
	}
}

func FuzzParseTags(f *testing.F) {
	for _, seed := range []string{"", "web", "web, db+cache", "tag:web", "a\x00b"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, list string) {
		tags, err := ParseTags(list)
		if err != nil {
			return
		}
		if again, err := ParseTags(strings.Join(tags, ",")); err != nil || !slices.Equal(again, tags) {
			t.Errorf("%q was parsed as %q, and then as %q, %v", list, tags, again, err)
		}
	})
}
