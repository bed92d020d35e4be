package nft

import (
	"net/netip"
	"strings"
	"testing"
)

func mustDo(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestIntervals(t *testing.T) {
	for list, want := range map[string]string{
		"":                            "",
		"10.1.0.0/16":                 "10.1.0.0-10.2.0.0",
		"10.2.0.0/16 10.1.0.0/16":     "10.1.0.0-10.3.0.0",
		"10.1.0.0/16 10.1.7.0/24":     "10.1.0.0-10.2.0.0",
		"10.3.0.0/16 10.1.0.0/16":     "10.1.0.0-10.2.0.0 10.3.0.0-10.4.0.0",
		"fd00:1::/64 fd00:1:0:1::/64": "fd00:1::-fd00:1:0:2::",
	} {
		var got string
		var all []netip.Prefix
		for _, p := range strings.Fields(list) {
			all = append(all, netip.MustParsePrefix(p))
		}
		for i, e := range intervals(all) {
			a, _ := netip.AddrFromSlice(e.key)
			if e.end != (i%2 == 1) {
				t.Errorf("%s: element %d has IntervalEnd = %v, want it set on every second element", list, i, e.end)
			}
			got += []string{" ", "-"}[i%2] + a.String()
		}
		if got = strings.TrimPrefix(got, " "); got != want {
			t.Errorf("intervals(%s) = %s, want %s", list, got, want)
		}
	}
}

// parseElement does not panic on any attributes.
func FuzzElements(f *testing.F) {
	f.Add([]byte{10, 0, 0, 1, 0, 0, 1, 0})
	f.Fuzz(func(_ *testing.T, b []byte) { parseElement("set", b) })
}
