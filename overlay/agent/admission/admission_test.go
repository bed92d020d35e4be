package admission

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

func network(driver, name, subnet string) overlay.Network {
	n := overlay.Network{
		ID:          overlay.NetworkID(name),
		NetworkSpec: overlay.NetworkSpec{Driver: driver, Name: name},
	}
	if subnet != "" {
		n.Subnets = []overlay.Subnet{{Prefix: netip.MustParsePrefix(subnet)}}
	}
	return n
}

// Each rule rejects a violation with a helpful error, and a valid attach passes.
func TestRules(t *testing.T) {
	blue, red := network(overlay.DriverOverlay, "blue",
		"10.1.0.0/24"), network(overlay.DriverOverlay, "red", "10.1.0.0/16")
	none, host := network(overlay.DriverNone, "none", ""), network(overlay.DriverHost, "host", "")
	plugin := network("weave", "woven", "10.2.0.0/24")
	macvlan := network(overlay.DriverMacvlan, "lan", "10.3.0.0/24")
	macvlan.Parents = overlay.Parents{overlay.OtherNodes: "eth7"}
	mac := overlay.MAC{2, 1}
	neighbor := func(n overlay.Network) Neighbor {
		return Neighbor{
			Workload: "web", Network: &n, Namespace: datapath.NS{Path: "/web"},
			MAC: mac,
		}
	}
	for _, tt := range []struct {
		name    string
		network overlay.Network
		modify  func(*Attach)
		wantErr string // part of the expected error, if any
	}{
		{"valid attach", blue, func(*Attach) {}, ""},
		{
			"published port with driver none", none,
			func(a *Attach) { a.Publish = []overlay.Publish{{Port: 80}} }, "it is unreachable in network none",
		},
		{
			"published port with driver host", host,
			func(a *Attach) { a.Publish = []overlay.Publish{{Port: 80}} }, "omit --publish",
		},
		{
			"address with driver none", none,
			func(a *Attach) { a.IP = netip.MustParseAddr("10.1.0.2") }, "omit --ip",
		},
		{
			"host with driver none", none,
			func(a *Attach) { a.Location.Host = true }, "omit --host",
		},
		{
			"driver none as a second network", none,
			func(a *Attach) { a.Neighbors = []Neighbor{neighbor(blue)} }, "cannot also be attached to none (driver none)",
		},
		{"host DNS in an overlay network", blue, func(a *Attach) { a.DNS = true }, ""},
		{"host DNS with driver host", host, func(a *Attach) { a.DNS = true }, "omit --dns"},
		{"IPv4 on a kernel without IPv6", blue, func(a *Attach) { a.NoIPv6 = true }, ""},
		{"IPv6 on a kernel without it", blue, func(a *Attach) { a.NoIPv6, a.Network.IPv6 = true, true }, "has an IPv6 subnet"},
		{"encryption without IPv6", blue, func(a *Attach) { a.NoIPv6, a.Network.Encrypted = true, true }, "inside WireGuard"},
		{"missing parent", macvlan, func(*Attach) {}, "node node-a has no interface eth7"},
		{
			"service in a node-local network", network(overlay.DriverBridge, "own", "10.4.0.0/24"),
			func(a *Attach) { a.Service = "shop" }, "omit --service",
		},
		{
			"published port with a plugin driver", plugin,
			func(a *Attach) { a.Publish = []overlay.Publish{{Port: 80}} }, "handled by its driver weave",
		},
		{
			"an address that is not allowed", blue,
			func(a *Attach) { a.Allow.Addresses = []netip.Addr{netip.MustParseAddr("10.1.0.9")} }, "--allow-address 10.1.0.9",
		},
		{
			"drained node", blue,
			func(a *Attach) { a.Node.Availability = overlay.Drain }, "does not accept new endpoints",
		},
		{
			"last free bridge port", blue,
			func(a *Attach) { a.Name, a.Neighbors = "db", slices.Repeat([]Neighbor{neighbor(blue)}, 1021) }, "",
		},
		{
			"full bridge", blue,
			func(a *Attach) { a.Name, a.Neighbors = "db", slices.Repeat([]Neighbor{neighbor(blue)}, 1022) }, "a Linux bridge has at most 1023 ports",
		},
		{
			"overlapping networks", blue,
			func(a *Attach) { a.Neighbors = []Neighbor{neighbor(red)} }, "networks red (10.1.0.0/16) and blue (10.1.0.0/24)",
		},
		{
			"the gateway's MAC", blue,
			func(a *Attach) { a.MAC = overlay.MAC(plan.GatewayMAC) }, "reserved for the gateway",
		},
		{
			"a neighbour's MAC", blue,
			func(a *Attach) { a.Name, a.MAC, a.Neighbors = "db", mac, []Neighbor{neighbor(blue)} }, "web already uses --mac",
		},
		{
			"a MAC of another network", blue,
			func(a *Attach) { a.Name, a.MAC, a.Neighbors = "db", mac, []Neighbor{neighbor(plugin)} }, "",
		},
		{
			"a MAC on another node", blue,
			func(a *Attach) { a.MAC = overlay.MAC{2, 9} }, "db on node-b already uses --mac",
		},
		{
			"subnet overlaps a host route", blue,
			func(a *Attach) { a.Host, a.Routes = true, []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")} }, "its route to 10.0.0.0/8",
		},
	} {
		a := Attach{
			AttachRequest: overlay.AttachRequest{Name: "web"}, Network: &tt.network, NodeName: "node-a",
			Node:      overlay.Node{Name: "node-a"},
			MACHolder: func(m overlay.MAC) string { return map[overlay.MAC]string{{2, 9}: "db on node-b"}[m] },
		}
		tt.modify(&a)
		err := a.Check()
		if err == nil {
			err = a.CheckNew()
		}
		if got := ""; err != nil {
			if got = err.Error(); tt.wantErr == "" || !strings.Contains(got, tt.wantErr) {
				t.Errorf("%s: got error %q, want %q", tt.name, got, tt.wantErr)
			}
		} else if tt.wantErr != "" {
			t.Errorf("%s: the attach was allowed", tt.name)
		}
	}
}
