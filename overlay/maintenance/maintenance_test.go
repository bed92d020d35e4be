package maintenance

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// replicated returns the drained manager a, whose backend and workload have replicas on b.
func replicated() Node {
	manager := func(id overlay.NodeID, availability overlay.Availability) overlay.Node {
		return overlay.Node{ID: id, Name: string(id), Role: overlay.Manager, Availability: availability}
	}
	local := func(name string, aliases ...string) overlay.Endpoint {
		return overlay.Endpoint{
			ID: overlay.EndpointID(name), Name: name, Aliases: aliases, NetworkID: "blue",
			Namespace: "/run/netns/" + name, State: overlay.EndpointReady,
		}
	}
	return Node{
		Self: "a",
		Cluster: &overlay.ClusterState{Nodes: map[overlay.NodeID]overlay.Node{
			"a": manager("a", overlay.Drain), "b": manager("b", overlay.Active), "c": manager("c", overlay.Active),
		}},
		Down:      map[overlay.NodeID]time.Time{},
		Endpoints: []overlay.Endpoint{local("cache-1", "Cache"), local("web-1")},
		Networks: []Network{{
			ID: "blue", Name: "blue",
			Claims: []*overlay.Claim{{Record: overlay.Record{Owner: "b", Names: []string{"cache-2", "cache"}}}},
			Services: []*services.Service{{
				Service:  overlay.Service{ServiceSpec: overlay.ServiceSpec{Name: "web"}},
				Backends: []services.Backend{{Endpoint: "web-1", Node: "a"}, {Endpoint: "web-2", Node: "b", Active: true}},
			}},
		}},
	}
}

func checkLines(t *testing.T, what string, got, want []string) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%s = %q, want %q", what, got, want)
	}
	for i := range got {
		if !strings.Contains(got[i], want[i]) {
			t.Errorf("%s[%d] = %q, want %q in it", what, i, got[i], want[i])
		}
	}
}

func TestDrain(t *testing.T) {
	const lastBackend, noReplica, noQuorum = "last backend of service web", "replica of cache-1;", "no quorum without a"
	floating := []netip.Addr{netip.MustParseAddr("192.0.2.50")}
	for name, tc := range map[string]struct {
		change            func(*Node, *Load)
		pending, warnings []string
	}{
		"idle and replicated": {change: func(*Node, *Load) {}},
		"just drained": {
			change:  func(_ *Node, l *Load) { l.DrainedFor, l.FloatingIPs = time.Second, floating },
			pending: []string{"clients to switch"},
		},
		"no standby": {
			change:   func(_ *Node, l *Load) { l.FloatingIPs = floating },
			warnings: []string{"192.0.2.50 stays on a"},
		},
		"open connections": {
			change: func(_ *Node, l *Load) {
				l.Inbound = map[string][]string{"web-1": {"proxy", "proxy"}, "cache-1": {"web-2"}}
				l.Forwarded = []string{"192.0.2.1", "192.0.2.2", "192.0.2.1"}
			},
			pending: []string{"1 connection to cache-1", "2 connections to web-1 (from proxy)", "3 connections through published ports or floating IPs (from 192.0.2.1, 192.0.2.2)"},
		},
		"the replicas are drained": {
			change: func(n *Node, _ *Load) {
				n.Cluster.Nodes["b"] = overlay.Node{ID: "b", Role: overlay.Manager, Availability: overlay.Drain}
			},
			warnings: []string{lastBackend, noReplica},
		},
		"the replicas are down": {
			change:   func(n *Node, _ *Load) { n.Down["b"] = time.Time{} },
			warnings: []string{lastBackend, noReplica, noQuorum},
		},
		"the replicas are starting": {
			change: func(n *Node, _ *Load) {
				n.Networks[0].Claims[0].Record.Health = overlay.HealthStarting
				n.Networks[0].Services[0].Backends[1].Active = false
			},
			warnings: []string{lastBackend, noReplica},
		},
		"a service that had no backend here": {
			change: func(n *Node, _ *Load) { n.Networks[0].Services[0].Backends, n.Endpoints = nil, nil },
		},
		"two managers": {
			change:   func(n *Node, _ *Load) { delete(n.Cluster.Nodes, "c") },
			warnings: []string{noQuorum},
		},
		"a device": {
			change:   func(n *Node, _ *Load) { n.Endpoints[0].Device = &overlay.Device{} },
			warnings: []string{"offline while that host is down: cache-1"},
		},
		"a fixed gateway": {
			change: func(n *Node, _ *Load) {
				n.Cluster.EgressIPs = []overlay.EgressIP{{EgressIPSpec: overlay.EgressIPSpec{Name: "out"}, Node: "a"}, {Node: "b"}}
			},
			warnings: []string{"gateway of egress IP out"},
		},
		"the only relay": {
			change: func(n *Node, _ *Load) {
				for _, id := range []overlay.NodeID{"b", "c"} {
					n.Cluster.Nodes[id] = overlay.Node{ID: id, Control: netip.AddrPortFrom(overlay.RelayedAddr(id), 5377)}
				}
			},
			warnings: []string{noQuorum, "only working relay"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			node, load := replicated(), Load{DrainedFor: settleTime}
			tc.change(&node, &load)
			got := node.Drain(load)
			checkLines(t, "pending", got.Pending, tc.pending)
			checkLines(t, "warnings", got.Warnings, tc.warnings)
		})
	}
}

func TestActivation(t *testing.T) {
	node := replicated()
	checkLines(t, "pending", node.Activation(), nil)

	node.Networks[0].Fetching = true
	node.Endpoints = []overlay.Endpoint{
		{Name: "broken", State: overlay.EndpointFailed},
		{Name: "gone", State: overlay.EndpointLost},
		{Name: "good", State: overlay.EndpointReady, Health: overlay.HealthHealthy},
		{Name: "sick", State: overlay.EndpointReady, Health: "unhealthy: connection refused"},
		{Name: "slow", State: overlay.EndpointReady, Health: overlay.HealthStarting},
		{Name: "slow", State: overlay.EndpointReady, Health: overlay.HealthStarting}, // its second network
	}
	checkLines(t, "pending", node.Activation(),
		[]string{"network blue", "broken to be attached", "sick to become healthy", "slow to become healthy"})
}

func TestWithHooks(t *testing.T) {
	progress := overlay.Maintenance{Availability: overlay.Drain, Pending: []string{"1 connection"}}
	if got := WithHooks(progress, overlay.Maintenance{Warnings: []string{"last node"}}); !HasSettled(got) || len(got.Warnings) != 1 {
		t.Errorf("a hook that is not waited for: got %+v, want a settled drain with the warning", got)
	}

	got := WithHooks(progress, overlay.Maintenance{Pending: []string{"hook dns"}, AwaitsHook: true})
	checkLines(t, "pending", got.Pending, []string{"hook dns", pendingSwitch, "1 connection"})
	if HasSettled(got) || !got.AwaitsHook {
		t.Errorf("a pending hook: got %+v, want a drain whose grace period and default timeout have not begun", got)
	}
}
