package state

import (
	"fmt"
	"net/netip"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// The index finds the same overlaps as a linear search, after any additions and removals.
func TestSubnets(t *testing.T) {
	type owned struct {
		netip.Prefix
		by overlay.NetworkID
	}
	rapid.Check(t, func(t *rapid.T) {
		var s subnetIndex
		all := map[owned]bool{}
		draw := func() netip.Prefix { // of 16 addresses of each family
			a, bits := "10.0.0.%d", 28
			if rapid.Bool().Draw(t, "v6") {
				a, bits = "fd00::%x", 124
			}
			at := netip.MustParseAddr(fmt.Sprintf(a, rapid.IntRange(0, 15).Draw(t, "host")))
			return netip.PrefixFrom(at, bits+rapid.IntRange(0, 4).Draw(t, "longer")).Masked()
		}
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			o := owned{draw(), overlay.NetworkID(fmt.Sprint("n", rapid.IntRange(0, 4).Draw(t, "owner")))}
			if all[o] {
				delete(all, o)
				s.remove(o.Prefix, o.by)
			} else {
				all[o] = true
				s.add(o.Prefix, o.by)
			}
			p, found := draw(), map[owned]bool{}
			for at, owners := range s.overlapping(p) {
				for by := range owners {
					found[owned{at, by}] = true
				}
			}
			taken := false
			for o := range all {
				if o.Overlaps(p) != found[o] {
					t.Fatalf("%s and %s of %s: found %v", p, o.Prefix, o.by, found[o])
				}
				taken = taken || o.Contains(p.Addr())
			}
			if s.taken.Has(p.Addr()) != taken {
				t.Fatalf("%s is taken: %v, want %v", p.Addr(), !taken, taken)
			}
			for o := range found {
				if !all[o] {
					t.Fatalf("found %s of %s, which was removed", o.Prefix, o.by)
				}
			}
		}
	})
}
