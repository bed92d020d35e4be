package plan

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
)

func TestSNATFollowsObservedRoutes(t *testing.T) {
	v := view()
	ip, gateway := v.Local[0].IPs[0], v.Networks[blue].Subnets[0].Gateway
	own := observed.Hop{Interface: "eth0", Via: gateway}
	bridge := observed.Hop{Interface: "eth1", Via: netip.MustParseAddr("172.18.0.1")}

	var p Planner
	for _, tc := range []struct {
		name string
		hops []observed.Hop
		want int // the IPv6 address never needs SNAT
	}{
		{"through the gateway", []observed.Hop{own}, 0},
		{"through the engine's bridge", []observed.Hop{bridge}, 1},
		{"planned for a network that has left", []observed.Hop{{Interface: "eth2", Planned: true}}, 0},
		{"multipath", []observed.Hop{own, bridge}, 1},
		{"through a router in the network", []observed.Hop{{Interface: "eth0", Via: ip.Next()}}, 1},
		{"no route", nil, 1},
	} {
		v.Local[0].Observed.Kernel = observed.Kernel{
			Interfaces: []observed.Interface{{Name: "eth0", Prefixes: []netip.Prefix{hostPrefix(ip)}}},
			Replies:    map[netip.Addr][]observed.Hop{ip: tc.hops},
		}
		var got []datapath.SNAT
		for _, ports := range tables[datapath.PublishedPorts](p.Build(v)) {
			got = append(got, ports.Workloads.Sources...)
		}
		if len(got) != tc.want {
			t.Errorf("%s: got SNAT %v, want %d", tc.name, got, tc.want)
		}
	}
}

func TestStaticDefaultRouteToAnotherGateway(t *testing.T) {
	v := view()
	e := &v.Local[0]
	ip, router := e.IPs[0], e.IPs[0].Next()
	e.Routing.Static = []overlay.StaticRoute{{Destination: defaultPrefix(ip), Gateway: router, Metric: 10}}
	e.Observed.Kernel = observed.Kernel{
		Interfaces: []observed.Interface{{Name: "eth0", Prefixes: []netip.Prefix{hostPrefix(ip)}}},
		Replies:    map[netip.Addr][]observed.Hop{ip: {{Interface: "eth0", Via: router, Planned: true}}},
	}

	var got []datapath.SNAT
	for _, ports := range tables[datapath.PublishedPorts](new(Planner).Build(v)) {
		got = append(got, ports.Workloads.Sources...)
	}
	if len(got) != 1 {
		t.Errorf("got SNAT %v, want it for %s, whose replies would go to the router", got, ip)
	}
}
