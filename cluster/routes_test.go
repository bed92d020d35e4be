package cluster

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// Automatic subnets avoid the nodes' routes, and an explicit subnet that shadows a route gets a
// warning.
func TestSubnetsAvoidNodeRoutes(t *testing.T) {
	c, observer := newLocalConsensus(t)
	ns := networks{consensus: c}
	observer.routes = map[overlay.NodeID][]netip.Prefix{c.Self: {
		netip.MustParsePrefix("10.64.0.0/24"), netip.MustParsePrefix("172.16.0.0/12"),
		netip.MustParsePrefix("10.64.1.128/25"),
	}}
	row, err := ns.CreateNetwork(t.Context(), overlay.NetworkSpec{
		Name: "auto", Driver: overlay.DriverOverlay, IPv4: true,
	})
	if err != nil || row.IPAM.Config[0].Subnet != netip.MustParsePrefix("10.64.2.0/24") ||
		len(row.Notes) != 0 {
		t.Errorf("the automatic subnet is %+v (%v), want the first that no node routes", row, err)
	}
	row, err = ns.CreateNetwork(t.Context(), overlay.NetworkSpec{
		Name: "hides", Driver: overlay.DriverOverlay, IPv4: true,
		Subnets: []overlay.Subnet{
			{Prefix: netip.MustParsePrefix("172.20.0.0/16")},
			{Prefix: netip.MustParsePrefix("10.64.0.0/23")},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	want := []string{
		"subnet 10.64.0.0/23 shadows 10.64.0.0/24, which is routed by node n1",
		"subnet 10.64.0.0/23 shadows 10.64.1.128/25, which is routed by node n1",
		"subnet 172.20.0.0/16 shadows part of 172.16.0.0/12, which is routed by node n1",
	}
	if len(row.Notes) != len(want) {
		t.Fatalf("the notes are %q", row.Notes)
	}
	for i, w := range want {
		if !strings.HasPrefix(row.Notes[i], w) {
			t.Errorf("note %d is %q, want %q", i, row.Notes[i], w)
		}
	}
}

// A shared macvlan network uses the nodes' own subnet, so it gets no shadowing warning, only the
// note about host access.
func TestMacvlanShadowsNoRoute(t *testing.T) {
	c, observer := newLocalConsensus(t)
	ns := networks{consensus: c}
	observer.routes = map[overlay.NodeID][]netip.Prefix{
		c.Self: {netip.MustParsePrefix("192.168.1.0/24")},
	}
	row, err := ns.CreateNetwork(t.Context(), overlay.NetworkSpec{
		Name: "lan", Driver: overlay.DriverMacvlan, Shared: true, IPv4: true,
		Parents: overlay.Parents{overlay.OtherNodes: "eth0"},
		Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("192.168.1.0/24")}},
	})
	if notes := strings.Join(row.Notes, "\n"); err != nil || strings.Contains(notes, "shadows") ||
		!strings.Contains(notes, "heddle attach this-host --network lan --host") {
		t.Errorf("the notes are %q, %v", row.Notes, err)
	}
}
