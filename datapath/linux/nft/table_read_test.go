package nft

import (
	"strings"
	"testing"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// listedElements returns an element for each word, which is its key. A final "-" marks the end of an interval.
func listedElements(words string) (all [][]byte) {
	for word := range strings.FieldsSeq(words) {
		key, isEnd := strings.CutSuffix(word, "-")
		nested := nl.NewRtAttr(unix.NFTA_SET_ELEM_KEY, nil)
		nested.AddRtAttr(unix.NFTA_DATA_VALUE, []byte(key))
		attrs := nested.Serialize()
		if isEnd {
			flags := nl.NewRtAttr(unix.NFTA_SET_ELEM_FLAGS, nl.BEUint32Attr(unix.NFT_SET_ELEM_INTERVAL_END))
			attrs = append(attrs, flags.Serialize()...)
		}
		all = append(all, attrs)
	}
	return all
}

func TestReorderedListingIsRepeated(t *testing.T) {
	for _, c := range []struct {
		name     string
		listings []string // the last one repeats
		keys     string
		attempts int
	}{
		{"a stable set", []string{"a b c"}, "abc", 1},
		{"adjacent intervals", []string{"a b- b c-"}, "abbc", 1},
		{"a resized set", []string{"a b a", "c b a"}, "cba", 2},
		{"a set that keeps changing", []string{"a a"}, "aa", maxListings},
	} {
		attempts := 0
		elements, err := listUntilDistinct(func() ([][]byte, error) {
			attempts++
			return listedElements(c.listings[min(attempts, len(c.listings))-1]), nil
		})
		mustDo(t, err)

		keys := ""
		for _, attrs := range elements {
			keys += string(keyOf(attrs))
		}
		if keys != c.keys || attempts != c.attempts {
			t.Errorf("%s: got %q after %d attempts, want %q after %d", c.name, keys, attempts, c.keys, c.attempts)
		}
	}
}
