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

func run(first, last string) overlay.GrantedRange {
	return overlay.GrantedRange{
		First: netip.MustParseAddr(first), Last: netip.MustParseAddr(last),
		Index: 1,
	}
}

// holding returns a lease of 10.1.0.2 to 10.1.0.5 and four IPv6 addresses.
func holding() *Held {
	h := &Held{}
	h.Update(overlay.Lease{Index: 2, Grants: []overlay.GrantedRange{
		run("10.1.0.2", "10.1.0.5"),
		run("fd00::2", "fd00::5"),
	}})
	return h
}

func TestChoose(t *testing.T) {
	ip, now := netip.MustParseAddr, time.Unix(1e9, 0)
	for _, tt := range []struct {
		name string
		prep func(*Held)
		ask  Request
		used Used
		want string // addresses, or part of the error
		err  error
	}{
		{name: "the next", used: Used{ip("10.1.0.2"): "db"}, want: "[10.1.0.3 fd00::2]"},
		{name: "the one asked for", ask: Request{IP: ip("10.1.0.5")}, want: "[10.1.0.5 fd00::2]"},
		{
			name: "the one that it had", ask: Request{
				Workload: "web",
				Kept:     []netip.Addr{ip("10.1.0.4"), ip("fd00::4")},
			},
			used: Used{ip("10.1.0.4"): "web", ip("fd00::4"): "web"}, want: "[10.1.0.4 fd00::4]",
		},
		{
			name: "a kept address that is no longer leased",
			ask:  Request{Kept: []netip.Addr{ip("10.1.0.9")}}, want: "[10.1.0.2 fd00::2]",
		},
		{
			name: "the least recently used", want: "[10.1.0.5 fd00::2]",
			prep: func(h *Held) {
				h.MarkReleased([]netip.Addr{ip("10.1.0.4")})
				h.MarkReleased([]netip.Addr{ip("10.1.0.2"), ip("10.1.0.3")})
			},
		},
		{name: "none that another machine has", want: "[10.1.0.3 fd00::2]", prep: func(h *Held) {
			h.NoteForeign([]netip.Addr{ip("10.1.0.2")}, now)
		}},
		{
			name: "one that another machine had long ago", want: "[10.1.0.2 fd00::2]",
			prep: func(h *Held) {
				h.NoteForeign([]netip.Addr{ip("10.1.0.2")}, now.Add(-foreignAddrTTL-1))
			},
		},
		{
			name: "none that was released", want: "[10.1.0.4 fd00::2]",
			prep: func(h *Held) {
				h.Release([]overlay.GrantedRange{run("10.1.0.2", "10.1.0.3")})
			},
		},
		{
			name: "another's", ask: Request{Workload: "web", IP: ip("10.1.0.2")},
			used: Used{ip("10.1.0.2"): "db"}, want: "in use by db",
		},
		{
			name: "one of no subnet", ask: Request{IP6: ip("fd01::1")},
			want: "--ip6 fd01::1 is not in a subnet of network blue",
		},
		{name: "one that is not leased", ask: Request{IP: ip("10.1.0.9")}, err: ErrNotLeased},
		{
			name: "none is left", err: ErrFull,
			prep: func(h *Held) { h.Release([]overlay.GrantedRange{run("fd00::2", "fd00::5")}) },
		},
	} {
		h := holding()
		if tt.prep != nil {
			tt.prep(h)
		}
		ips, err := h.Choose(blue, tt.ask, tt.used, now)
		got := fmt.Sprint(ips)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) || tt.err != nil && !errors.Is(err, tt.err) {
			t.Errorf("%s: %s, want %s%v", tt.name, got, tt.want, tt.err)
		}
	}
}

// After any sequence of operations, an allocated address is unique, leased and not released.
func TestAllocatedAddressesAreUnique(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, used, now := holding(), Used{}, time.Unix(1e9, 0)
		for i := range rapid.IntRange(1, 30).Draw(t, "steps") {
			given := map[netip.Addr]bool{}
			for _, r := range h.Released() {
				for ip := r.First; r.Has(ip); ip = ip.Next() {
					given[ip] = true
				}
			}
			var ips []netip.Addr
			switch rapid.SampledFrom([]string{"attach", "reserve", "detach", "give back"}).Draw(t,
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
			case "give back":
				runs, _ := h.Releasable(overlay.ReleaseRequest{Want: 1}, used)
				h.Release(runs)
			}
			for _, ip := range ips {
				if _, leased := h.lease.Granted(ip); !leased || used[ip] != "" || given[ip] {
					t.Fatalf("allocated %s; leased %v, used by %q, released %v", ip, leased,
						used[ip], given[ip])
				}
				used[ip] = fmt.Sprint("w", i)
			}
		}
	})
}

// An address is surplus only if it is idle in two consecutive calls.
func TestSurplus(t *testing.T) {
	h := &Held{}
	h.Update(overlay.Lease{Grants: []overlay.GrantedRange{run("10.1.0.2", "10.1.0.31")}})
	for i, want := range []int{0, 30 - Reserve} {
		if got := h.Surplus(blue, nil); len(got) != want {
			t.Errorf("call %d: %d surplus addresses, want %d", i, len(got), want)
		}
	}
}
