package localnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// fakeIPAM is an IPAM plugin with a few addresses.
type fakeIPAM struct {
	free      []string
	next      []string // IPv4 subnets to offer before the default one
	calls     []string
	misbehave bool // offer a too small IPv6 subnet and ignore requested addresses
}

func (s *fakeIPAM) logCall(format string, args ...any) {
	s.calls = append(s.calls, fmt.Sprintf(format, args...))
}

func (s *fakeIPAM) RequestPool(requested overlay.Subnet, v4 bool, _ map[string]string) (string, overlay.Subnet, error) {
	p := "fd01::/64"
	if requested.Prefix.IsValid() {
		p = requested.Prefix.String()
	} else if v4 && len(s.next) > 0 {
		p, s.next = s.next[0], s.next[1:]
	} else if v4 {
		p = "10.1.0.0/24"
	} else if s.misbehave {
		p = "fd01::/127"
	}
	requested.Prefix = netip.MustParsePrefix(p)
	requested.Gateway = requested.Prefix.Addr().Next()
	s.logCall("pool %s", p)
	return "p" + requested.Prefix.String(), requested, nil
}

func (s *fakeIPAM) ReleasePool(pool string, _ overlay.Subnet) error {
	s.logCall("-%s", pool)
	return nil
}

func (s *fakeIPAM) RequestAddress(pool string, requested netip.Addr, _ overlay.MAC) (a netip.Addr, err error) {
	for i, f := range s.free {
		if a = netip.MustParseAddr(f); netip.MustParsePrefix(pool[1:]).Contains(a) && (!requested.IsValid() || s.misbehave || a == requested) {
			s.free = slices.Delete(s.free, i, i+1)
			s.logCall("%s", a)
			return a, nil
		}
	}
	return a, errors.New("pool exhausted")
}

func (s *fakeIPAM) Replay(pool string, n overlay.Subnet, _ map[string]string, given []netip.Addr) (string, error) {
	s.logCall("replay %s %v", n.Prefix, given)
	return pool + "'", nil
}

func (s *fakeIPAM) ReleaseAddress(_ string, a netip.Addr) error {
	s.free = append(s.free, a.String())
	s.logCall("-%s", a)
	return nil
}

func pluginSpec() overlay.NetworkSpec {
	s := spec("external")
	s.IPAM.Driver = "fake-ipam"
	return s
}

// Allocations are released to the plugin when the operation that needed them fails.
func TestIPAMPluginAllocationsAreReleased(t *testing.T) {
	s, d := &fakeIPAM{free: []string{"10.1.0.5", "10.1.0.6", "fd01::5", "10.1.0.9"}}, &memStore{}
	n := open(t, d)
	n.IPAM = func(string) (IPAM, error) { return s, nil }
	expect := func(when, want string) {
		t.Helper()
		if got := strings.Join(s.calls, " "); got != want {
			t.Errorf("%s: plugin calls are %s, want %s", when, got, want)
		}
		s.calls = nil
	}
	s.misbehave = true
	if _, err := n.Create(pluginSpec()); err == nil {
		t.Error("created a network with an invalid subnet")
	}
	expect("invalid subnet", "pool 10.1.0.0/24 pool fd01::/127 -p10.1.0.0/24 -pfd01::/127")
	s.misbehave = false
	if _, err := n.Create(pluginSpec()); err != nil {
		t.Fatal(err)
	}
	expect("network created", "pool 10.1.0.0/24 pool fd01::/64")
	c := Control{Networks: n}
	grant := func(want int, addrs ...string) error {
		var requested []netip.Addr
		for _, a := range addrs {
			requested = append(requested, netip.MustParseAddr(a))
		}
		_, err := c.Grant(t.Context(), "external", want, requested, overlay.MAC{})
		return err
	}
	if err := errors.Join(grant(1), grant(0, "10.1.0.6"), grant(0, "10.1.0.5")); err != nil {
		t.Fatal(err)
	}
	expect("three grants", "10.1.0.5 fd01::5 10.1.0.6")
	if got := fmt.Sprint(d.Networks[0].Grants); !strings.Contains(got, "{10.1.0.5 10.1.0.6 ") {
		t.Errorf("adjacent addresses were not merged: %s", got)
	}
	n.Replay(t.Context())
	expect("after a restart", "replay 10.1.0.0/24 [10.1.0.5 10.1.0.6] replay fd01::/64 [fd01::5]")
	if got := fmt.Sprint(d.Networks[0].Pools); got != "[p10.1.0.0/24' pfd01::/64']" {
		t.Errorf("pool IDs after replay are %s", got)
	}
	n.state.Networks[0].Pools = []string{"p10.1.0.0/24", "pfd01::/64"}
	if err := grant(1); err == nil {
		t.Error("granted an address of an exhausted family")
	}
	expect("one family is exhausted", "10.1.0.9 -10.1.0.9")
	s.misbehave = true
	if err := grant(0, "10.1.0.20"); err == nil || !strings.Contains(err.Error(), "omit --ip") {
		t.Errorf("the plugin returns the wrong address: got %v", err)
	}
	expect("wrong address returned", "10.1.0.9 -10.1.0.9")
	if err := grant(0, "10.9.0.1"); overlay.KindOf(err) != overlay.Invalid {
		t.Errorf("address outside the subnets: got %v", err)
	}
	if _, err := n.Update("external", overlay.NetworkUpdate{Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.2.0.0/24")}}}); overlay.KindOf(err) != overlay.Unsupported {
		t.Errorf("adding a subnet: got %v", err)
	}
	release, err := overlay.Sign(overlay.DomainRelease, key, overlay.Release{V: 1, Network: d.Networks[0].ID, Node: self, Grants: []overlay.GrantedRange{{First: netip.MustParseAddr("10.1.0.5"), Last: netip.MustParseAddr("10.1.0.5"), Index: d.Networks[0].Created}}})
	if err == nil {
		_, err = c.Release(t.Context(), release)
	}
	if err == nil {
		err = n.Remove("external")
	}
	if err != nil {
		t.Fatal(err)
	}
	expect("network removed", "-10.1.0.5 -10.1.0.6 -fd01::5 -p10.1.0.0/24 -pfd01::/64")
}

// A subnet that the plugin chooses must not overlap the host's routes or other networks. A subnet
// that the user specifies, or that belongs to a segment, may.
func TestIPAMPluginSubnetsDoNotOverlap(t *testing.T) {
	for _, tt := range []struct {
		name      string
		change    func(*overlay.NetworkSpec)
		next      []string
		wantCalls string // expected plugin calls; empty if creation must fail
	}{
		{"first subnet overlaps a route", func(*overlay.NetworkSpec) {}, []string{"10.8.1.0/24"}, "pool 10.8.1.0/24 pool 10.1.0.0/24 -p10.8.1.0/24"},
		{"first subnet overlaps another network", func(*overlay.NetworkSpec) {}, []string{"10.20.0.0/16", "10.8.0.0/16"}, "pool 10.20.0.0/16 pool 10.8.0.0/16 pool 10.1.0.0/24 -p10.8.0.0/16 -p10.20.0.0/16"},
		{"no subnet is free", func(*overlay.NetworkSpec) {}, slices.Repeat([]string{"10.8.1.0/24"}, maxPools), ""},
		{"explicit subnet", func(s *overlay.NetworkSpec) { s.Subnets = spec("x", "10.8.1.0/24").Subnets }, nil, "pool 10.8.1.0/24"},
		{"subnet of an existing segment", func(s *overlay.NetworkSpec) { s.Driver, s.Options = "macvlan", map[string]string{"parent": "eth0"} }, []string{"10.8.1.0/24"}, "pool 10.8.1.0/24"},
	} {
		s := &fakeIPAM{next: tt.next}
		n := open(t, &memStore{}, "10.8.0.0/16")
		n.IPAM = func(string) (IPAM, error) { return s, nil }
		mustCreate(t, n, spec("other", "10.20.0.0/16"))
		netSpec := pluginSpec()
		netSpec.IPv6 = false
		tt.change(&netSpec)
		_, err := n.Create(netSpec)
		if tt.wantCalls == "" {
			if given := strings.Count(strings.Join(s.calls, " "), "-p10.8.1.0/24"); err == nil || !strings.Contains(err.Error(), "specify a subnet") || given != maxPools {
				t.Errorf("%s: got %v and %d released pools", tt.name, err, given)
			}
			continue
		}
		if got := strings.Join(s.calls, " "); err != nil || got != tt.wantCalls {
			t.Errorf("%s: plugin calls are %s, want %s; %v", tt.name, got, tt.wantCalls, err)
		}
	}
}
