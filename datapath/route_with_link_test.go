package datapath

import (
	"net/netip"
	"slices"
	"testing"
)

func TestRouteWithLink(t *testing.T) {
	link := Link{Name: "br0", Kind: Bridge}
	route := Route{Link: link.Name, Prefix: netip.MustParsePrefix("0.0.0.0/0"), WithLink: true}
	want := &Config{Links: []Link{link}, Routes: []Route{route}}
	for name, tc := range map[string]struct {
		before []Op
		added  bool
	}{
		"missing link": {nil, true},
		"link down":    {[]Op{AddLink{link}}, true},
		"link up":      {[]Op{AddLink{link}, UpLink{link}}, false},
	} {
		have := NewState()
		for _, op := range tc.before {
			have.Apply(op)
		}
		ops := Diff(have, want)
		if added := slices.ContainsFunc(ops, func(op Op) bool { _, is := op.(SetRoute); return is }); added != tc.added {
			t.Errorf("%s: route added: %v, want %v", name, added, tc.added)
		}
	}
}
