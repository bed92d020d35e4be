package datapath

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func testVIP(service, addr int) *VIP {
	return &VIP{
		Service: fmt.Sprintf("%03d", service),
		Addrs:   []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(addr)})},
	}
}

// The changes turn one list into the other, never give an address to two VIPs at once, and omit
// unchanged VIPs.
func TestChangedVIPs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var prev, next []*VIP
		var moved []int // each gets the address of the next
		for i := range 8 {
			v := testVIP(i, i)
			if rapid.Bool().Draw(t, "was") {
				prev = append(prev, v)
			}
			switch rapid.SampledFrom([]string{"none", "same", "other", "moved"}).Draw(t, "now") {
			case "same":
				next = append(next, v)
			case "other":
				next = append(next, testVIP(i, i))
			case "moved":
				moved = append(moved, i)
			}
		}
		for n, i := range moved {
			next = append(next, testVIP(i, moved[(n+1)%len(moved)]))
		}
		slices.SortFunc(next, func(a, b *VIP) int { return strings.Compare(a.Service, b.Service) })
		changes := ChangedVIPs(prev, next)
		held := map[netip.Addr]string{}
		for _, v := range prev {
			held[v.Addrs[0]] = v.Service
		}
		for _, c := range changes {
			if c.Old == c.New {
				t.Fatal("an unchanged VIP is listed as a change")
			}
			if c.Old != nil {
				delete(held, c.Old.Addrs[0])
			}
			if c.New == nil {
				continue
			}
			if by, taken := held[c.New.Addrs[0]]; taken {
				t.Fatalf("%s gets the address of %s", c.New.Service, by)
			}
			held[c.New.Addrs[0]] = c.New.Service
		}
		if got := WithChanges(prev, changes); !slices.Equal(got, next) {
			t.Fatalf("WithChanges returned %d VIPs that differ from the %d expected", len(got), len(next))
		}
	})
}

// Flows are terminated when their backend is neither active nor draining, or their VIP or port is
// removed.
func TestVIPChangeEndsFlows(t *testing.T) {
	one, two := netip.MustParseAddrPort("10.0.0.1:80"), netip.MustParseAddrPort("10.0.0.2:80")
	six := netip.MustParseAddrPort("[fd00::1]:80")
	vip := func(used []netip.AddrPort, kept ...netip.AddrPort) *VIP {
		v := testVIP(1, 100)
		v.Ports = []VIPPort{{Proto: "tcp", Port: 80, Backends: used, Draining: kept}}
		return v
	}
	for name, tc := range map[string]struct {
		prev, next *VIP
		want       bool
	}{
		"new":                               {nil, vip([]netip.AddrPort{one}), false},
		"more":                              {vip([]netip.AddrPort{one}), vip([]netip.AddrPort{one, two}), false},
		"kept":                              {vip([]netip.AddrPort{one}), vip(nil, one), false},
		"backend removed":                   {vip([]netip.AddrPort{one, two}), vip([]netip.AddrPort{one}), true},
		"draining backend removed":          {vip(nil, one), vip(nil), true},
		"backend of another family removed": {vip([]netip.AddrPort{one, six}), vip([]netip.AddrPort{one}), false},
		"VIP removed":                       {vip([]netip.AddrPort{one}), nil, true},
		"port replaced": {
			vip([]netip.AddrPort{one}),
			&VIP{
				Addrs: vip(nil).Addrs,
				Ports: []VIPPort{{Proto: "udp", Port: 80, Backends: []netip.AddrPort{one}}},
			}, true,
		},
	} {
		if got := (VIPChange{tc.prev, tc.next}).EndsFlows("tcp", "udp"); got != tc.want {
			t.Errorf("%s: EndsFlows = %v", name, got)
		}
	}
}
