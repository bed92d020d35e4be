package plan

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

func testService(id string, ports []overlay.ServicePort, backends ...services.Backend) *services.Service {
	return &services.Service{Service: overlay.Service{ID: overlay.ServiceID(id), ServiceSpec: overlay.ServiceSpec{
		Name: id, Mode: overlay.ModeVIP, VIPs: []netip.Addr{netip.MustParseAddr("10.20.0." + id)}, Ports: ports,
	}}, Backends: backends}
}

func backend(n int, out services.Reason) services.Backend {
	return services.Backend{Active: out == "", Reason: out, IPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 20, 0, byte(n)}), netip.AddrFrom16([16]byte{0xfd, 0x20, 15: byte(n)})}}
}

var testPorts = []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 8080}, {Proto: "udp", Port: 53, Target: 5353}}

// New connections go to active backends. Established TCP connections are kept while their backend
// exists, and UDP flows while it is healthy.
func TestVIPBackends(t *testing.T) {
	last := backend(7, services.Suspended)
	last.Active = true
	drained := backend(3, services.Leaving)
	drained.Detail = overlay.DetailDrained
	for name, tc := range map[string]struct {
		backends []services.Backend
		tcp, udp string // backends by number; kept ones in parentheses
	}{
		"nobody":       {nil, "", ""},
		"two":          {[]services.Backend{backend(3, ""), backend(2, "")}, "2 3", "2 3"},
		"leaving":      {[]services.Backend{backend(2, ""), backend(3, services.Leaving)}, "2 (3)", "2 (3)"},
		"drained":      {[]services.Backend{backend(2, ""), drained}, "2 (3)", "2"},
		"draining":     {[]services.Backend{backend(2, services.Draining)}, "(2)", "(2)"},
		"unhealthy":    {[]services.Backend{backend(2, services.Unhealthy), backend(3, "")}, "3 (2)", "3"},
		"starting":     {[]services.Backend{backend(2, services.Starting)}, "(2)", ""},
		"suspended":    {[]services.Backend{backend(2, services.Suspended), backend(3, "")}, "3 (2)", "3"},
		"last resorts": {[]services.Backend{last, backend(3, services.Unhealthy)}, "7 (3)", "7"},
	} {
		t.Run(name, func(t *testing.T) {
			v := VIPSet{}.Update([]*services.Service{testService("100", testPorts, tc.backends...)}).VIPs[0]
			for i, want := range []string{tc.tcp, tc.udp} {
				p := v.Ports[i]
				if p.Proto != testPorts[i].Proto || p.Port != testPorts[i].Port {
					t.Errorf("port %d is %d/%s, want the service's ports in order", i, p.Port, p.Proto)
				}
				for _, ipv6 := range []bool{false, true} {
					var got []string
					for _, list := range [][]netip.AddrPort{p.Backends, p.Draining} {
						for _, b := range list {
							a := b.Addr().AsSlice()
							if b.Addr().Is6() != ipv6 {
								continue
							}
							text := fmt.Sprint(a[len(a)-1])
							if slices.Contains(p.Draining, b) {
								text = "(" + text + ")"
							}
							got = append(got, text)
							if b.Port() != testPorts[i].Target {
								t.Errorf("%s forwards to port %d", p.Proto, b.Port())
							}
						}
					}
					if text := strings.Join(got, " "); text != want {
						t.Errorf("%s, IPv6 %v: %q, want %q", p.Proto, ipv6, text, want)
					}
				}
			}
		})
	}
}

// A VIP with the same targets keeps its pointer, even if its backends' details change. The slice is
// reused if no VIP changed.
func TestUnchangedVIPKeepsItsPointer(t *testing.T) {
	one, two := testService("100", testPorts, backend(2, "")), testService("101", testPorts, backend(3, ""))
	dnsOnly := testService("102", testPorts, backend(3, ""))
	dnsOnly.Mode = overlay.ModeDNSRR
	b := VIPSet{}.Update([]*services.Service{one, two, dnsOnly})
	if len(b.VIPs) != 2 {
		t.Fatalf("got %d VIPs, want 2", len(b.VIPs))
	}
	updated := testService("101", testPorts, backend(3, ""))
	updated.Backends[0].Detail = "more"
	next := b.Update([]*services.Service{one, updated, dnsOnly})
	if &next.VIPs[0] != &b.VIPs[0] {
		t.Error("the slice was replaced although no VIP changed")
	}
	changed := next.Update([]*services.Service{one, testService("101", testPorts, backend(4, "")), dnsOnly})
	if changed.VIPs[0] != b.VIPs[0] || changed.VIPs[1] == b.VIPs[1] {
		t.Error("want a new pointer for the changed VIP only")
	}
	if got := changed.Update(nil); len(got.VIPs) != 0 {
		t.Errorf("without services, got VIPs %v, want none", got.VIPs)
	}
}

func TestSocketBalancingLabel(t *testing.T) {
	for _, c := range []struct {
		workload, network string
		perPacket         bool
	}{{"", "", false}, {"false", "", true}, {"", "off", true}, {"true", "false", false}} {
		labels := func(value string) map[string]string {
			if value == "" {
				return nil
			}
			return map[string]string{overlay.LabelSocketBalancing: value}
		}
		var n Network
		n.Labels = labels(c.network)
		var config datapath.Config
		addBalancers(&config, View{Networks: map[overlay.NetworkID]Network{"blue": n}},
			[][]*Endpoint{{{Network: "blue", Labels: labels(c.workload)}}})
		if got := config.Balancers[0].PerPacket; got != c.perPacket {
			t.Errorf("%+v: PerPacket = %v", c, got)
		}
	}
}

// Every workload namespace has a balancer with the VIPs of its networks, without duplicate
// addresses.
func TestBalancersOfWorkloads(t *testing.T) {
	const green = overlay.NetworkID("b2000000000000000000000000000000")
	v := view()
	g := v.Networks[blue]
	g.ID, g.Name, g.VNI = green, "green", overlay.MinVNI+8
	v.Networks[green] = g
	local := v.Local[0]
	both, other := local, local
	both.ID, both.Namespace, both.NetnsName = "e3000000000000000000000000000000", datapath.NS{Path: "/run/netns/both"}, "both"
	other.ID, other.Network, other.IfName, other.Namespace, other.NetnsName = "e4000000000000000000000000000000", green, "eth1", both.Namespace, both.NetnsName
	other.Priority = 1
	host := local
	host.ID, host.Host, host.NetnsName, host.Namespace = "e5000000000000000000000000000000", true, "", datapath.NS{}
	v.Local = []Endpoint{local, both, other, host}
	blueVIP := &datapath.VIP{Service: "2", Addrs: []netip.Addr{netip.MustParseAddr("10.20.0.100")}}
	more := &datapath.VIP{Service: "1", Addrs: []netip.Addr{netip.MustParseAddr("10.20.0.101")}}
	greenVIP := &datapath.VIP{Service: "3", Addrs: blueVIP.Addrs} // the networks have the same subnet
	v.with(blue, func(n *Network) { n.VIPs = []*datapath.VIP{more, blueVIP} })
	v.with(green, func(n *Network) { n.VIPs = []*datapath.VIP{greenVIP} })
	got := map[string]string{}
	for _, b := range Build(v).Balancers {
		var ids []string
		for _, vip := range b.VIPs() {
			ids = append(ids, vip.Service)
		}
		got[b.NS.Path] = strings.Join(ids, " ")
	}
	want := map[string]string{"": "1 2", "/run/netns/web": "1 2", "/run/netns/both": "1 3"}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("services by namespace = %v, want %v", got, want)
	}
	for id := range v.Networks {
		v.with(id, func(n *Network) { n.VIPs = nil })
	}
	if n := len(Build(v).Balancers); n != 3 {
		t.Errorf("%d balancers without services, want 3 so that stale rules are removed", n)
	}
}
