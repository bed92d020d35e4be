package state

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestUpdateParams(t *testing.T) {
	w := threeNodes(t)
	before := w.s.StateFor(nid("w1"))
	w.do(UpdateParams{AddPools: []netip.Prefix{netip.MustParsePrefix("172.20.0.0/22"), netip.MustParsePrefix("fd77::/48")}})
	d, ok := w.s.Since(before.Revision, nid("w1"))
	if p := d.Apply(before).Params.Pools; !ok || p[len(p)-1] != netip.MustParsePrefix("fd77::/48") {
		t.Errorf("a node's pools are %v", p)
	}
	for _, tc := range []struct {
		pool string
		kind overlay.Kind
		part string
	}{
		{"172.20.1.0/24", overlay.Exists, "overlaps the existing pool 172.20.0.0/22"},
		{"192.168.1.0/26", overlay.Invalid, "cannot be divided into /24"},
		{"172.21.0.1/16", overlay.Invalid, "cannot be divided"},
	} {
		_, err := w.try(UpdateParams{AddPools: []netip.Prefix{netip.MustParsePrefix(tc.pool)}})
		wantErr(t, err, tc.kind, tc.part)
	}
}

// A new list replaces the old one, even if it is empty.
func TestPublishablePorts(t *testing.T) {
	w := threeNodes(t)
	for _, l := range []overlay.PortList{{{First: 53, Last: 53}}, {}} {
		w.do(UpdateParams{Publishable: l}, UpdateParams{AddPools: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{172, byte(20 + len(l)), 0, 0}), 16)}})
		if got := w.s.StateFor(nid("w1")).Params.Publishable; got == nil || !slices.Equal(got, l) {
			t.Errorf("publishable ports = %v, want %v", got, l)
		}
	}
	_, err := w.try(UpdateParams{Publishable: overlay.PortList{{First: 2, Last: 1}}})
	wantErr(t, err, overlay.Invalid, "invalid port range")
}
