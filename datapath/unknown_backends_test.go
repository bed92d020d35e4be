package datapath

import (
	"net/netip"
	"slices"
	"testing"
)

func TestKeepUnknown(t *testing.T) {
	addr := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, n}) }
	at := func(hosts ...byte) (all []netip.AddrPort) {
		for _, n := range hosts {
			all = append(all, netip.AddrPortFrom(addr(n), 8080))
		}
		return all
	}
	vip := func(active, draining []netip.AddrPort) *VIP {
		return NewVIP("s", []netip.Addr{addr(200)}, []VIPPort{{Proto: "tcp", Port: 80, Backends: active, Draining: draining}})
	}
	unknown, front := Unknown{{Addrs: []AddrRange{{addr(10), addr(19)}}}}, Frontend{addr(200), "tcp", 80}
	failing, drained := Unknown{{Addrs: unknown[0].Addrs, Failing: true}}, Unknown{{Addrs: unknown[0].Addrs, Drained: true}}
	installed := []*VIP{vip(at(1, 2, 10, 11), nil)}

	for name, tc := range map[string]struct {
		want     *VIP
		backends []netip.AddrPort
	}{
		"everything is known":       {vip(at(1), nil), at(1)},
		"a known backend is gone":   {vip(at(1), nil).WithUnknown(unknown), at(1, 10, 11)},
		"a known backend is new":    {vip(at(1, 2, 3), nil).WithUnknown(unknown), at(1, 2, 3, 10, 11)},
		"their node is failing":     {vip(at(1), nil).WithUnknown(failing), at(1)},
		"they are the last resort":  {vip(nil, nil).WithUnknown(failing), at(10, 11)},
		"their node is drained":     {vip(nil, nil).WithUnknown(drained), nil},
		"one record has arrived":    {vip(at(10), nil).WithUnknown(unknown), at(10, 11)},
		"it says that it is ending": {vip(nil, at(10)).WithUnknown(unknown), at(11)},
	} {
		want := []*VIP{tc.want}
		got := KeepUnknown(want, installed)
		if !slices.Equal(got[0].Ports[0].Backends, tc.backends) {
			t.Errorf("%s: got %v, want %v", name, got[0].Ports[0].Backends, tc.backends)
		}
		if again := KeepUnknown(want, got); again[0] != got[0] {
			t.Errorf("%s: the result is not stable", name)
		}
	}

	// The kernel does not list draining backends, so their flows need the same protection.
	complete := vip(at(1), nil)
	partial := complete.WithUnknown(unknown)
	if !partial.KeepsFlow(front, at(12)[0]) || partial.KeepsFlow(front, at(2)[0]) {
		t.Error("exactly the flows to listed and unknown backends must be kept")
	}
	if partial.KeepsFlow(Frontend{addr(200), "tcp", 8080}, at(12)[0]) {
		t.Error("a flow of a removed port is kept")
	}
	if !(VIPChange{partial, complete}).EndsFlows("tcp") {
		t.Error("flows must be checked once everything is known")
	}
}
