package plan

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// ipv4View is like view, with an IPv4 network whose egress IP needs routes to the other nodes.
func ipv4View() View {
	v := view()
	v.Numbers = map[overlay.NodeID]uint32{nodeA: 1, nodeB: 2, nodeC: 3}
	v.Local[0].IPs = v.Local[0].IPs[:1]
	v.with(blue, func(n *Network) {
		n.IPv6, n.Subnets, n.EgressIPs = false, n.Subnets[:1], []EgressIP{{}}
		n.Remote[0].Record.IPs = n.Remote[0].Record.IPs[:1]
	})
	return v
}

func TestKernelWithoutIPv6GetsOnlyIPv4(t *testing.T) {
	v := ipv4View()
	v.NoIPv6 = true
	c := Build(v)

	var addrs []netip.Addr
	for _, a := range c.Addresses {
		addrs = append(addrs, a.Prefix.Addr())
	}
	for _, n := range c.Neighbors {
		addrs = append(addrs, n.IP)
	}
	returnPaths := 0
	for i, r := range c.Routes {
		addrs = append(addrs, r.Prefix.Addr(), r.Via)
		reachesNextHop := func(o datapath.Route) bool { return o.At() == r.At() && o.Prefix == hostPrefix(r.Via) }
		if r.Mark != 0 && slices.ContainsFunc(c.Routes[:i], reachesNextHop) {
			returnPaths++
		}
	}

	if slices.ContainsFunc(addrs, netip.Addr.Is6) || slices.ContainsFunc(c.Rules, func(r datapath.Rule) bool { return r.IPv6 }) {
		t.Errorf("the plan has IPv6 objects:\n%s", formatConfig(c))
	}
	if returnPaths != 2 {
		t.Errorf("%d return paths follow a route to their next hop, want 2:\n%s", returnPaths, formatConfig(c))
	}
}

func TestProbesUseIPv4IfANodeLacksIPv6(t *testing.T) {
	for _, tt := range []struct {
		name                            string
		self, peer, encrypted, wantIPv4 bool
	}{
		{name: "both have IPv6"},
		{name: "this node lacks it", self: true, wantIPv4: true},
		{name: "the peer lacks it", peer: true, wantIPv4: true},
		{name: "the peer cannot use the network", peer: true, encrypted: true},
	} {
		v := ipv4View()
		v.NoIPv6 = tt.self
		v.Nodes[nodeB] = overlay.NodeRecord{NoIPv6: tt.peer}
		v.with(blue, func(n *Network) { n.Encrypted = tt.encrypted })

		n := v.ProbedNetworks()[blue]
		if to, ok := n.Target(nodeB); !ok || to.Is4() != tt.wantIPv4 || n.Source.Is4() != tt.wantIPv4 {
			t.Errorf("%s: probes go from %s to %s (%v)", tt.name, n.Source, to, ok)
		}
	}
}
