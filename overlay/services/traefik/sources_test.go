package traefik

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

func TestNetworkLabel(t *testing.T) {
	for _, tc := range []struct{ label, server, problem string }{
		{"", "10.0.1.9", ""},
		{"b", "10.0.2.9", ""},
		{"shop_b", "10.0.1.9", `the proxy is not in network "shop_b"; using network a`},
		{"c", "", `has no routes: it has no working endpoint in network "c"`},
	} {
		in := zone.Input{Self: "n1"}
		proxy := datapath.NS{Path: "/proxy"}
		for i, name := range []string{"a", "b", "c"} {
			gateway := netip.AddrFrom4([4]byte{10, 0, byte(i + 1), 1})
			n := zone.Network{Network: overlay.Network{ID: overlay.NetworkID(name), NetworkSpec: overlay.NetworkSpec{
				Name: name, Subnets: []overlay.Subnet{{Prefix: netip.PrefixFrom(gateway, 24).Masked(), Gateway: gateway}},
			}}}
			if name != "c" {
				n.Claims = []*overlay.Claim{{Record: overlay.Record{
					Endpoint: overlay.EndpointID("web" + name), Owner: "n2", Workload: "web",
					IPs:    []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(i + 1), 9})},
					Labels: web(0, rule, "http.services.s.loadbalancer.server.port=80", "docker.network="+tc.label).labels,
				}}}
			}
			in.Networks = append(in.Networks, n)
			in.Local = append(in.Local, zone.Endpoint{
				ID: overlay.EndpointID("proxy" + name), Network: n.ID, Workload: "proxy", Namespace: proxy,
				IPs: []netip.Addr{gateway.Next()},
			})
		}
		config, problems := Routes((*zone.Table)(nil).Next(in).ClientIn(proxy), overlay.NodeID.Short)
		text, err := json.Marshal(config)
		if err != nil {
			t.Fatal(err)
		}
		servers := strings.Count(string(text), `"url"`)
		if !strings.Contains(string(text), tc.server) || servers != min(len(tc.server), 1) {
			t.Errorf("label %q: got %s, want only server %q", tc.label, text, tc.server)
		}
		if len(problems) != min(len(tc.problem), 1) || !strings.Contains(fmt.Sprint(problems), tc.problem) {
			t.Errorf("label %q: got problems %q, want %q", tc.label, problems, tc.problem)
		}
	}
}
