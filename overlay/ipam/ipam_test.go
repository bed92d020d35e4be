package ipam

import (
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"pgregory.net/rapid"
)

func addr(s string) netip.Addr     { return netip.MustParseAddr(s) }
func prefix(s string) netip.Prefix { return netip.MustParsePrefix(s) }
func addrRange(a, b string) Range  { return Range{addr(a), addr(b)} }

func format(rs []Range) string {
	var out []string
	for _, r := range rs {
		out = append(out, r.First.String()+"-"+r.Last.String())
	}
	return strings.Join(out, " ")
}

func TestRangeLen(t *testing.T) {
	for _, tc := range []struct {
		name string
		r    Range
		want uint64
	}{
		{"one", addrRange("10.0.0.1", "10.0.0.1"), 1},
		{"all IPv4", PrefixRange(prefix("0.0.0.0/0")), 1 << 32},
		{"across 64 bits", addrRange("fd00::ffff:ffff:ffff:ffff", "fd00:0:0:1::"), 2},
		{"/65", PrefixRange(prefix("fd00::/65")), 1 << 63},
		{"/64", PrefixRange(prefix("fd00::/64")), math.MaxUint64},
		{"/48", PrefixRange(prefix("fd00::/48")), math.MaxUint64},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := tc.r.Len(); got != tc.want {
				t.Errorf("Len() = %d, want %d", got, tc.want)
			}
		})
	}
	if got := PrefixRange(prefix("fd00::/48")).head(1 << 63); got.Len() != 1<<63 {
		t.Errorf("head: %v", got)
	}
	if got := addrRange("fd00::ffff:ffff:ffff:fffe", "fd00:0:0:2::").head(4); got.Last != addr("fd00:0:0:1::1") {
		t.Errorf("head across 64 bits: %v", got)
	}
}

// TestSetIsExact compares a Set with a map of individual addresses.
func TestSetIsExact(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var s Set
		model := map[netip.Addr]bool{}
		base := rapid.SampledFrom([]string{"10.0.0.0", "255.255.255.224", "fd00::", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffe0", "::"}).Draw(t, "base")
		var all []netip.Addr
		for a := addr(base); a.IsValid() && len(all) < 32; a = a.Next() {
			all = append(all, a)
		}
		other := Range{addr("9.0.0.0"), addr("9.0.0.9")} // in another family for the IPv6 cases
		s.Add(other)
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			i := rapid.IntRange(0, len(all)-1).Draw(t, "first")
			j := rapid.IntRange(i, len(all)-1).Draw(t, "last")
			add := rapid.Bool().Draw(t, "add")
			if add {
				s.Add(Range{all[i], all[j]})
			} else {
				s.Remove(Range{all[i], all[j]})
			}
			for _, a := range all[i : j+1] {
				model[a] = add
			}
			i = rapid.IntRange(0, len(all)-1).Draw(t, "from")
			in := Range{all[i], all[len(all)-1]}
			var free []netip.Addr
			for _, a := range all[i:] {
				if !model[a] {
					free = append(free, a)
				}
				if s.Has(a) != model[a] {
					t.Fatalf("%s: set %v, want %v", a, s.Has(a), model[a])
				}
			}
			if s.Free(in) != uint64(len(free)) {
				t.Fatalf("free: %d, want %d", s.Free(in), len(free))
			}
			if high, ok := s.Highest(in); ok != (len(free) > 0) || ok && high != free[len(free)-1] {
				t.Fatalf("highest: %v %v of %v", high, ok, free)
			}
			n := rapid.IntRange(0, 40).Draw(t, "n")
			var got []netip.Addr
			for _, r := range s.Lowest(in, uint64(n)) {
				for a := r.First; a.IsValid() && !r.Last.Less(a); a = a.Next() {
					got = append(got, a)
				}
			}
			if want := free[:min(n, len(free))]; !slices.Equal(got, want) {
				t.Fatalf("lowest %d: %v, want %v", n, got, want)
			}
			for k := 1; k < len(s.ranges); k++ {
				if a, b := s.ranges[k-1], s.ranges[k]; !a.Last.Less(b.First) || a.Last.Next() == b.First {
					t.Fatalf("ranges touch: %v", format(s.ranges))
				}
			}
		}
		if !s.Has(addr("9.0.0.5")) {
			t.Fatal("an unrelated range was removed")
		}
	})
}

func TestNextSubnet(t *testing.T) {
	pools := []netip.Prefix{prefix("10.64.0.0/11"), prefix("fd12:3456:789a::/48"), prefix("192.168.0.0/23")}
	for _, tc := range []struct {
		name   string
		v4     bool
		length int
		used   []string
		avoid  []string
		want   string
	}{
		{"first", true, 24, nil, nil, "10.64.0.0/24"},
		{"IPv6", false, 64, nil, nil, "fd12:3456:789a::/64"},
		{"lowest gap", true, 24, []string{"10.64.0.0/24", "10.64.2.0/24"}, nil, "10.64.1.0/24"},
		{"a small subnet blocks its /24", true, 24, []string{"10.64.0.128/30"}, nil, "10.64.1.0/24"},
		{"a large subnet is skipped", true, 24, []string{"10.64.0.0/16"}, nil, "10.65.0.0/24"},
		{"host routes are avoided", true, 24, []string{"10.64.0.0/24"}, []string{"10.64.1.0/24", "10.64.2.7/32"}, "10.64.3.0/24"},
		{"default routes are ignored", true, 24, nil, []string{"0.0.0.0/0", "0.0.0.0/1", "128.0.0.0/1"}, "10.64.0.0/24"},
		{"the next pool", true, 24, []string{"10.0.0.0/8"}, []string{"192.168.0.0/24"}, "192.168.1.0/24"},
		{"exhausted", true, 24, []string{"10.0.0.0/8", "192.168.0.0/16"}, nil, ""},
		{"IPv6 after a large subnet", false, 64, []string{"fd12:3456:789a::/49"}, nil, "fd12:3456:789a:8000::/64"},
		{"IPv6 is full", false, 64, []string{"fd00::/8"}, nil, ""},
		{"the pool is too small", true, 10, nil, nil, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var used Set
			for _, s := range tc.used {
				used.Add(PrefixRange(prefix(s)))
			}
			var avoid []netip.Prefix
			for _, s := range tc.avoid {
				avoid = append(avoid, prefix(s))
			}
			got, ok := NextSubnet(pools, tc.v4, tc.length, &used, avoid)
			if ok != (tc.want != "") || (ok && got != prefix(tc.want)) {
				t.Errorf("NextSubnet = %v, %v; want %q", got, ok, tc.want)
			}
		})
	}
}

// TestExhaustPool allocates every subnet of a pool that has a used block in the middle.
func TestExhaustPool(t *testing.T) {
	var used Set
	used.Add(PrefixRange(prefix("10.0.1.0/24")))
	n := 0
	for {
		p, ok := NextSubnet([]netip.Prefix{prefix("10.0.0.0/22")}, true, 26, &used, nil)
		if !ok {
			break
		}
		if r, over := used.overlap(PrefixRange(p)); over {
			t.Fatalf("%s overlaps %v", p, r)
		}
		used.Add(PrefixRange(p))
		n++
	}
	if n != 12 || len(used.ranges) != 1 {
		t.Errorf("allocated %d subnets covering %s, want 12 in one range", n, format(used.ranges))
	}
}

func TestPick(t *testing.T) {
	net29 := overlay.Subnet{Prefix: prefix("10.1.0.0/29"), Gateway: addr("10.1.0.1"), Aux: map[string]netip.Addr{"printer": addr("10.1.0.4")}}
	ranged := overlay.Subnet{Prefix: prefix("10.2.0.0/24"), Gateway: addr("10.2.0.1"), Range: prefix("10.2.0.128/30")}
	v6 := overlay.Subnet{Prefix: prefix("fd00::/64"), Gateway: addr("fd00::1")}
	for _, tc := range []struct {
		name    string
		subnets []overlay.Subnet
		n       uint64
		want    string
		free    uint64
	}{
		{"around the aux address", []overlay.Subnet{net29}, 3, "10.1.0.2-10.1.0.3 10.1.0.5-10.1.0.5", 4},
		{"to the end", []overlay.Subnet{net29}, 100, "10.1.0.2-10.1.0.3 10.1.0.5-10.1.0.6", 4},
		{"inside the range", []overlay.Subnet{ranged}, 100, "10.2.0.128-10.2.0.131", 4},
		{"the next subnet", []overlay.Subnet{net29, ranged}, 5, "10.1.0.2-10.1.0.3 10.1.0.5-10.1.0.6 10.2.0.128-10.2.0.128", 8},
		{"IPv6", []overlay.Subnet{v6}, 8, "fd00::2-fd00::9", math.MaxUint64},
	} {
		t.Run(tc.name, func(t *testing.T) {
			used := &Set{}
			for _, s := range tc.subnets {
				for _, r := range Reserved(s).Ranges() {
					used.Add(r)
				}
			}
			if got := format(Pick(tc.subnets, used, tc.n)); got != tc.want {
				t.Errorf("Pick = %s, want %s", got, tc.want)
			}
			if got := Free(tc.subnets, used); got != tc.free && !(tc.free == math.MaxUint64 && got > 1<<63) {
				t.Errorf("%d free, want %d", got, tc.free)
			}
		})
	}
}

func TestGateway(t *testing.T) {
	for _, tc := range []struct{ name, prefix, aux, want string }{
		{"first", "10.0.0.0/24", "10.0.0.9", "10.0.0.1"},
		{"after an aux address", "10.0.0.0/24", "10.0.0.1", "10.0.0.2"},
		{"IPv6", "fd00::/64", "fd00::9", "fd00::1"},
		{"inside the prefix, not the range", "10.0.0.0/30", "10.0.0.1", "10.0.0.2"},
	} {
		s := overlay.Subnet{Prefix: prefix(tc.prefix), Aux: map[string]netip.Addr{"a": addr(tc.aux)}, Range: prefix(tc.prefix)}
		if got := Gateway(s); got != addr(tc.want) {
			t.Errorf("%s: %s, want %s", tc.name, got, tc.want)
		}
	}
	full := overlay.Subnet{Prefix: prefix("10.0.0.0/30"), Aux: map[string]netip.Addr{"a": addr("10.0.0.1"), "b": addr("10.0.0.2")}}
	if got := Gateway(full); got.IsValid() {
		t.Errorf("a full subnet has gateway %s", got)
	}
}

func TestGrantSize(t *testing.T) {
	for _, tc := range []struct{ free, held, want uint64 }{
		{0, 0, 1}, {1, 0, 1}, {15, 0, 1}, {16, 0, 2}, {64, 0, 8}, {1 << 40, 0, 8}, {1 << 40, 32, 8}, {1 << 40, 400, 100}, {80, 400, 10},
	} {
		if got := GrantSize(tc.free, tc.held); got != tc.want {
			t.Errorf("%d free, %d held: %d, want %d", tc.free, tc.held, got, tc.want)
		}
	}
}
