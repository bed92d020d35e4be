package cluster

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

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
		{"to another node's placeholder", own, rpc.Addresses{Gossip: other}, false},
	} {
		if err := checkAddressUpdate(overlay.Node{Control: tc.now}, tc.update); (err == nil) != tc.allowed {
			t.Errorf("%s: got %v, want allowed = %v", tc.name, err, tc.allowed)
		}
	}
}
