package datapath

import (
	"net/netip"
	"testing"
)

// If the digests change, an upgrade rewrites the tables of published ports needlessly.
func TestDigestsMatchEarlierReleases(t *testing.T) {
	a, p := netip.MustParseAddr("10.0.0.1"), []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	e := PublishedPorts{
		From: "uplink", Bridge: "br0",
		Workloads: PortForwards{Sources: []SNAT{{a, a.Next()}}},
		Services: PortForwards{Reserved: []Port{{Proto: "tcp", Port: 22}}, Ports: []PortForward{
			{Proto: "tcp", Port: 80, To: []Backend{{At: netip.AddrPortFrom(a, 81), Weight: 2}}},
			{Proto: "udp", At: a, Port: 90, Count: 5, ForceSNAT: true, Allow: AllowFrom{"web", p}},
		}},
		Ingress: IngressNodes{Device: "vxlan0", Self: []netip.Addr{a}, Local: p, Nodes: []IngressNode{{MAC{2}, 3, []netip.Addr{a.Next()}}}},
	}
	want := PublishedPortsState{"eba767b2ac917e80", "2f4a43e809883f40", "04f1cc699bc3a170"}
	if got := e.State(); got != want {
		t.Errorf("got %#v, want %#v", got, want)
	}
}
