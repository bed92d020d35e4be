package leases

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

var blue = overlay.Network{ID: "b1", NetworkSpec: overlay.NetworkSpec{
	Name: "blue",
	Subnets: []overlay.Subnet{
		{Prefix: netip.MustParsePrefix("10.1.0.0/24")}, {Prefix: netip.MustParsePrefix("fd00::/64")},
	},
}}

func addrRange(first, last string) overlay.GrantedRange {
	return overlay.GrantedRange{
		First: netip.MustParseAddr(first), Last: netip.MustParseAddr(last),
		Index: 1,
	}
}

// newAllocator returns a lease of 10.1.0.2 to 10.1.0.5 and four IPv6 addresses.
func newAllocator() *Allocator {
	h := &Allocator{}
	h.Update(overlay.Lease{Index: 2, Grants: []overlay.GrantedRange{
		addrRange("10.1.0.2", "10.1.0.5"),
		addrRange("fd00::2", "fd00::5"),
	}})
	return h
}

func TestChoose(t *testing.T) {
	ip, now := netip.MustParseAddr, time.Unix(1e9, 0)
	for _, tt := range []struct {
		name string
		prep func(*Allocator)
		req  Request
		used Used
		want string // addresses, or part of the error
		err  error
	}{
		{name: "next idle address", used: Used{ip("10.1.0.2"): "db"}, want: "[10.1.0.3 fd00::2]"},
		{name: "requested address", req: Request{IP: ip("10.1.0.5")}, want: "[10.1.0.5 fd00::2]"},
		{
			name: "previous address", req: Request{
				Workload: "web",
				Previous: []netip.Addr{ip("10.1.0.4"), ip("fd00::4")},
			},
			used: Used{ip("10.1.0.4"): "web", ip("fd00::4"): "web"}, want: "[10.1.0.4 fd00::4]",
		},
		{
			name: "previous address is no longer leased",
			req:  Request{Previous: []netip.Addr{ip("10.1.0.9")}}, want: "[10.1.0.2 fd00::2]",
		},
		{
			name: "least recently used address", want: "[10.1.0.5 fd00::2]",
			prep: func(h *Allocator) {
				h.MarkReleased([]netip.Addr{ip("10.1.0.4")})
				h.MarkReleased([]netip.Addr{ip("10.1.0.2"), ip("10.1.0.3")})
			},
		},
		{name: "skips an address used by another machine", want: "[10.1.0.3 fd00::2]", prep: func(h *Allocator) {
			h.NoteForeign([]netip.Addr{ip("10.1.0.2")}, now)
		}},
		{
			name: "reuses such an address after the TTL", want: "[10.1.0.2 fd00::2]",
			prep: func(h *Allocator) {
				h.NoteForeign([]netip.Addr{ip("10.1.0.2")}, now.Add(-foreignAddrTTL-1))
			},
		},
		{
			name: "skips released addresses", want: "[10.1.0.4 fd00::2]",
			prep: func(h *Allocator) {
				h.Release([]overlay.GrantedRange{addrRange("10.1.0.2", "10.1.0.3")})
			},
		},
		{
			name: "address in use", req: Request{Workload: "web", IP: ip("10.1.0.2")},
			used: Used{ip("10.1.0.2"): "db"}, want: "in use by db",
		},
		{
			name: "address outside the subnets", req: Request{IP6: ip("fd01::1")},
			want: "--ip6 fd01::1 is not in a subnet of network blue",
		},
		{name: "address not in the lease", req: Request{IP: ip("10.1.0.9")}, err: ErrNotLeased},
		{
			name: "lease exhausted", err: ErrFull,
			prep: func(h *Allocator) { h.Release([]overlay.GrantedRange{addrRange("fd00::2", "fd00::5")}) },
		},
	} {
		h := newAllocator()
		if tt.prep != nil {
			tt.prep(h)
		}
		ips, err := h.Choose(blue, tt.req, tt.used, now)
		got := fmt.Sprint(ips)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) || tt.err != nil && !errors.Is(err, tt.err) {
			t.Errorf("%s: got %s, want %s%v", tt.name, got, tt.want, tt.err)
		}
	}
}

// After any sequence of operations, an allocated address is unique, leased and not released.
func TestAllocatedAddressesAreUnique(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, used, now := newAllocator(), Used{}, time.Unix(1e9, 0)
		for i := range rapid.IntRange(1, 30).Draw(t, "steps") {
			released := map[netip.Addr]bool{}
			for _, r := range h.Released() {
				for ip := r.First; r.Has(ip); ip = ip.Next() {
					released[ip] = true
				}
			}
			var ips []netip.Addr
			switch rapid.SampledFrom([]string{"attach", "reserve", "detach", "release"}).Draw(t,
				"step") {
			case "attach":
				ips, _ = h.Choose(blue, Request{Workload: fmt.Sprint(i)}, used, now)
			case "reserve":
				if ip, err := h.Reserve(blue, rapid.Bool().Draw(t, "v4"), netip.Addr{}, used,
					now); err == nil {
					ips = append(ips, ip)
					h.Unreserve(ip)
				}
			case "detach":
				if all := slices.SortedFunc(maps.Keys(used), netip.Addr.Compare); len(all) > 0 {
					delete(used, all[0])
					h.MarkReleased(all[:1])
				}
			case "release":
				ranges, _ := h.Releasable(overlay.ReleaseRequest{Want: 1}, used)
				h.Release(ranges)
			}
			for _, ip := range ips {
				if _, leased := h.lease.Granted(ip); !leased || used[ip] != "" || released[ip] {
					t.Fatalf("allocated %s; leased %v, used by %q, released %v", ip, leased,
						used[ip], released[ip])
				}
				used[ip] = fmt.Sprint("w", i)
			}
		}
	})
}

// An address is surplus only if it is idle in two consecutive calls.
func TestSurplus(t *testing.T) {
	h := &Allocator{}
	h.Update(overlay.Lease{Grants: []overlay.GrantedRange{addrRange("10.1.0.2", "10.1.0.31")}})
	for i, want := range []int{0, 30 - Reserve} {
		if got := h.Surplus(blue, nil, time.Now()); len(got) != want {
			t.Errorf("call %d: %d surplus addresses, want %d", i, len(got), want)
		}
	}
}

// The addresses of stopped containers stay in the lease, unless another node needs them.
func TestRetainedAddressesAreNoSurplus(t *testing.T) {
	h, now := &Allocator{}, time.Now()
	h.Update(overlay.Lease{Grants: []overlay.GrantedRange{addrRange("10.1.0.2", "10.1.0.31")}})
	for i := range byte(20) {
		h.Retain(netip.AddrFrom4([4]byte{10, 1, 0, 2 + i}), now)
	}

	h.Surplus(blue, nil, now)
	if got := h.Surplus(blue, nil, now.Add(RetainTime)); len(got) != 10 || got[9].First.String() != "10.1.0.22" {
		t.Errorf("surplus = %v, want 10.1.0.31 down to 10.1.0.22", got)
	}
	if got, _ := h.Releasable(overlay.ReleaseRequest{Want: 30}, nil); len(got) != 30 {
		t.Errorf("a manager can reclaim %d addresses, want 30", len(got))
	}

	later := now.Add(2 * RetainTime)
	h.Surplus(blue, nil, later)
	if got := h.Surplus(blue, nil, later); len(got) != 30-Reserve {
		t.Errorf("%d surplus addresses after RetainTime, want %d", len(got), 30-Reserve)
	}
}
