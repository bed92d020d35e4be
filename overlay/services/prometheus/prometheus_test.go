package prometheus

import (
	"encoding/json"
	"maps"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

type labels = map[string]string

// scraperOf returns a scraper in the networks a and b. An unhealthy workload is in both, and is a backend
// of the service, if any, in b. Another workload is in network c.
func scraperOf(own labels, service *overlay.ServiceSpec) *zone.Client {
	in := zone.Input{Self: "id1"}
	ns := datapath.NS{Path: "/scraper"}
	for i, name := range []string{"a", "b", "c"} {
		addr := func(host byte) []netip.Addr { return []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(i + 1), host})} }
		web := overlay.Record{
			Endpoint: overlay.EndpointID("web" + name), Owner: "id2", Workload: "web", IPs: addr(9),
			Labels: own, Tags: []string{"x", "y"}, Health: health.ContainerUnhealthy,
		}
		n := zone.Network{Network: overlay.Network{ID: overlay.NetworkID(name), NetworkSpec: overlay.NetworkSpec{Name: name}}}
		if name == "b" && service != nil {
			n.Services = []*services.Service{{
				Service:  overlay.Service{ServiceSpec: *service},
				Backends: []services.Backend{{Endpoint: web.Endpoint, IPs: web.IPs}},
			}}
		}
		if name == "c" {
			web.Workload = "hidden"
		} else {
			in.Local = append(in.Local, zone.Endpoint{ID: overlay.EndpointID(name), Network: n.ID, Namespace: ns, IPs: addr(2)})
		}
		n.Claims = []*overlay.Claim{{Record: web}}
		in.Networks = append(in.Networks, n)
	}
	return (*zone.Table)(nil).Next(in).ClientIn(ns)
}

func shop(l labels) *overlay.ServiceSpec {
	ports := []overlay.ServicePort{{Proto: "udp", Port: 53, Target: 53}, {Proto: "tcp", Port: 80, Target: 8080}}
	return &overlay.ServiceSpec{Name: "shop", Ports: ports, Labels: l}
}

func TestWorkloadTarget(t *testing.T) {
	for _, tc := range []struct {
		name    string
		own     labels
		service *overlay.ServiceSpec
		want    string
	}{
		{"no port", nil, nil, "10.0.1.9:80"},
		{"own label", labels{labelPort: "9100", labelPath: "stats"}, nil, "10.0.1.9:9100/stats"},
		{"service's port", nil, shop(nil), "10.0.2.9:8080"},
		{"service's label", nil, shop(labels{labelPort: "9200", labelPath: "/m"}), "10.0.2.9:9200/m"},
		{"both labels", labels{labelPort: "9100"}, shop(labels{labelPort: "9200"}), "10.0.2.9:9100"},
	} {
		groups, problems := Workloads(scraperOf(tc.own, tc.service), nil)
		if len(groups) != 1 || len(problems) != 0 || groups[0].Targets[0].String()+groups[0].Labels[pathLabel] != tc.want {
			t.Errorf("%s: got %v and problems %q, want only %s", tc.name, groups, problems, tc.want)
		}
	}
}

func TestInvalidPortIsReported(t *testing.T) {
	for _, port := range []string{"0", "65536", "http", "80@192.0.2.1"} {
		groups, problems := Workloads(scraperOf(labels{labelPort: port}, nil), nil)
		text, err := json.Marshal(groups)
		if err != nil || string(text) != "[]" || len(problems) != 1 || !strings.Contains(problems[0], port) {
			t.Errorf("port %q: got %s, problems %q and error %v", port, text, problems, err)
		}
	}
}

func TestWorkloadLabels(t *testing.T) {
	own := labels{"com.example/é-1": `"v"`, "__address__": "elsewhere", "traefik.http.middlewares.m.basicauth.users": "hash"}
	nodes := map[overlay.NodeID]Node{"id2": {Node: overlay.Node{Name: "n2", Labels: labels{"zone": "east"}}}}
	want := labels{
		"__meta_heddle_workload":              "web",
		"__meta_heddle_network":               "b",
		"__meta_heddle_service":               "shop",
		"__meta_heddle_services":              ",shop,",
		"__meta_heddle_tags":                  ",x,y,",
		"__meta_heddle_node":                  "n2",
		"__meta_heddle_node_label_zone":       "east",
		"__meta_heddle_label_com_example___1": `"v"`,
		"__meta_heddle_label___address__":     "elsewhere",
	}
	if groups, _ := Workloads(scraperOf(own, shop(nil)), nodes); len(groups) != 1 || !maps.Equal(groups[0].Labels, want) {
		t.Errorf("got %v, want the labels %v", groups, want)
	}
}

func TestNodeTarget(t *testing.T) {
	nated := overlay.Node{Control: netip.AddrPortFrom(overlay.RelayedAddr("id2"), 5377)}
	for _, tc := range []struct {
		metrics        overlay.MetricsListener
		target, scheme string
	}{
		{overlay.MetricsListener{}, "192.0.2.1:5380", ""},
		{overlay.MetricsListener{Port: 9000, TLS: true}, "192.0.2.1:9000", "https"},
		{overlay.MetricsListener{Addr: netip.IPv4Unspecified(), Port: 9000}, "192.0.2.1:9000", ""},
		{overlay.MetricsListener{Addr: netip.IPv6Loopback(), Port: 9000}, "192.0.2.1:9000", ""},
		{overlay.MetricsListener{Addr: netip.MustParseAddr("fd00::1"), Port: 9000}, "[fd00::1]:9000", ""},
	} {
		node := overlay.Node{Name: "n1", Control: netip.MustParseAddrPort("192.0.2.1:5377")}
		groups := Nodes(map[overlay.NodeID]Node{"id1": {Node: node, Metrics: tc.metrics}, "id2": {Node: nated}})
		if len(groups) != 1 || groups[0].Targets[0].String() != tc.target || groups[0].Labels[schemeLabel] != tc.scheme {
			t.Errorf("%+v: got %v, want %s with scheme %q", tc.metrics, groups, tc.target, tc.scheme)
		}
	}
}
