//go:build linux

package daemon

import (
	"maps"
	"testing"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/diag/trace"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// A worker learns only about the networks that it may join, and no other node about a node's own.
func TestWhoMayAskAboutHolders(t *testing.T) {
	state := &overlay.ClusterState{Nodes: map[overlay.NodeID]overlay.Node{"admitted": {Labels: map[string]string{"role": "data"}}, "other": {}}}
	state.Networks = state.Networks.With(nil, maps.All(map[overlay.NetworkID]overlay.Network{
		"open": {ID: "open"}, "closed": {ID: "closed", Policy: &overlay.NetworkPolicy{Nodes: "role=data"}},
	}))
	node := trace.Node{State: state, Zones: map[overlay.NetworkID]*zone.Zone{"local": {}}}

	for _, tt := range []struct {
		caller  rpc.Caller
		network overlay.NetworkID
		mayAsk  bool
	}{
		{rpc.Caller{Node: "other", Role: overlay.Worker}, "open", true},
		{rpc.Caller{Node: "other", Role: overlay.Worker}, "closed", false},
		{rpc.Caller{Node: "admitted", Role: overlay.Worker}, "closed", true},
		{rpc.Caller{Node: "other", Role: overlay.Manager}, "closed", true},
		{rpc.Caller{Node: "other", Role: overlay.Worker}, "local", false},
		{rpc.Caller{Node: "other", Role: overlay.Worker}, "unknown", false},
		{rpc.Caller{}, "local", true},
	} {
		if _, err := networkOfQuery(node, tt.caller, tt.network); (err == nil) != tt.mayAsk {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}
