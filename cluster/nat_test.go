package cluster

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

func TestIsBehindNAT(t *testing.T) {
	ip := netip.MustParseAddr
	own, second := ip("10.0.0.2"), ip("10.9.0.2")
	for name, c := range map[string]struct {
		advertise, source, managerPrivate netip.Addr
		want                              bool
	}{
		"seen at its address":          {advertise: own, source: own},
		"seen at its second NIC":       {advertise: own, source: second},
		"translated":                   {advertise: own, source: ip("203.0.113.1"), want: true},
		"not its address":              {advertise: ip("10.0.0.3"), source: own, want: true},
		"behind the manager's router":  {own, own, ip("10.0.1.1"), true},
		"outside the manager's router": {own, own, ip("172.16.0.1"), false},
	} {
		node, manager := overlay.NodeRecord{Addrs: []netip.Addr{own, second}}, overlay.NodeRecord{Private: c.managerPrivate}
		if got := isBehindNAT(node, manager, c.advertise, c.source); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestNodesCannotSwitchToOrFromRelays(t *testing.T) {
	at := func(a netip.Addr) netip.AddrPort { return netip.AddrPortFrom(a, 5377) }
	public, moved := at(netip.MustParseAddr("203.0.113.1")), at(netip.MustParseAddr("203.0.113.2"))
	own, other := at(overlay.RelayedAddr("own")), at(overlay.RelayedAddr("other"))
	for _, tc := range []struct {
		name    string
		now     netip.AddrPort
		update  rpc.Addresses
		allowed bool
	}{
		{"reachable node moves", public, rpc.Addresses{Control: moved, Gossip: moved}, true},
		{"NATed node changes its port", own, rpc.Addresses{Control: netip.AddrPortFrom(own.Addr(), 1)}, true},
		{"no change", own, rpc.Addresses{}, true},
		{"to relays", public, rpc.Addresses{Control: own}, false},
		{"only gossip to relays", public, rpc.Addresses{Control: public, Gossip: other}, false},
		{"from relays", own, rpc.Addresses{Control: public}, false},
		{"from relays, after a probe", own, rpc.Addresses{Control: public, Gossip: public, Probed: true}, true},
		{"only control, after a probe", own, rpc.Addresses{Control: public, Probed: true}, false},
		{"to relays, after a probe", public, rpc.Addresses{Control: own, Gossip: own, Probed: true}, false},
		{"to another node's placeholder", own, rpc.Addresses{Gossip: other}, false},
	} {
		if err := checkAddressUpdate(overlay.Node{Control: tc.now}, tc.update); (err == nil) != tc.allowed {
			t.Errorf("%s: got %v, want allowed = %v", tc.name, err, tc.allowed)
		}
	}
}
