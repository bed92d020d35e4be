package judge

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

func listening(sockets string) Listeners {
	return func(proto string) (all []datapath.Listener) {
		for socket := range strings.FieldsSeq(sockets) {
			if at, isUDP := strings.CutSuffix(socket, "/udp"); isUDP == (proto == "udp") {
				all = append(all, datapath.Listener{AddrPort: netip.MustParseAddrPort(at)})
			}
		}
		return all
	}
}

func backendOf(published ...overlay.Publish) Workload {
	s := &services.Service{}
	s.Name, s.Publish = "web", published
	e := overlay.Endpoint{Name: "web-1", IPv4: netip.MustParsePrefix("10.64.0.2/24")}
	return Workload{Endpoint: e, Network: shop, Services: []*services.Service{s}}
}

func TestNotListening(t *testing.T) {
	port := func(proto string, target uint16) overlay.Publish {
		return overlay.Publish{Proto: proto, Port: 8000 + target, Target: target}
	}
	web, proxy := backendOf(port("tcp", 80)), backendOf(port("tcp", 80), port("tcp", 443))
	alone, routed := backendOf(), backendOf()
	alone.Publish = []overlay.Publish{port("tcp", 80)}
	routed.HasProxy = true
	routed.Labels = map[string]string{"traefik.enable": "true", "traefik.http.services.a.loadbalancer.server.port": "80"}

	for name, c := range map[string]struct {
		Workload
		sockets, want string
	}{
		"all addresses":          {web, "[::]:80", ""},
		"its own address":        {web, "127.0.0.1:80 10.64.0.2:80", ""},
		"loopback":               {web, "127.0.0.1:80 0.0.0.0:22", "on 127.0.0.1:80; make it listen on 0.0.0.0:80$"},
		"its bridge":             {web, "172.18.0.2:80", "it listens on 172.18.0.2:80;"},
		"another port":           {web, "127.0.0.11:4000 0.0.0.0:3000", "it listens on 0.0.0.0:3000; .*target port to 3000"},
		"another protocol":       {web, "127.0.0.11:4000 0.0.0.0:80/udp", "no TCP port"},
		"UDP":                    {backendOf(port("udp", 53)), "0.0.0.0:53/udp", ""},
		"SCTP":                   {backendOf(port("sctp", 53)), "", ""},
		"a range":                {backendOf(overlay.Publish{Proto: "udp", Port: 9000, Target: 9000, Count: 100}), "", ""},
		"no certificate yet":     {proxy, "0.0.0.0:80", ""},
		"one of two on loopback": {proxy, "0.0.0.0:80 127.0.0.1:443", "port 443/tcp"},
		"an unused own port":     {alone, "", ""},
		"its own on loopback":    {alone, "127.0.0.1:80", "a published port"},
		"a Traefik route":        {routed, "0.0.0.0:8080", "Traefik"},
	} {
		checkProblems(t, name, c.NotListening(listening(c.sockets), noneLeftBehind), c.want)
	}
}

func TestListensOnBridge(t *testing.T) {
	w := backendOf()
	for sockets, want := range map[string]string{
		"172.18.0.2:80 0.0.0.0:22": "listens on 172.18.0.2:80,", "172.18.0.2:80 10.64.0.2:80": "", "127.0.0.1:80": "",
	} {
		checkProblems(t, sockets, w.ListensOnBridge(listening(sockets), map[netip.Addr]bool{w.IPv4.Addr(): true}), want)
	}
}

func TestGatewayAsClient(t *testing.T) {
	w := backendOf(overlay.Publish{Proto: "tcp", Port: 25, Target: 25})
	translated := []datapath.SNAT{{Backend: w.IPv4.Addr(), Source: netip.MustParseAddr("10.64.0.1")}}
	checkProblems(t, "on a bridge", w.GatewayAsClient(translated), "do not trust 10.64.0.1")
	checkProblems(t, "with its default route here", w.GatewayAsClient(nil), "")
	checkProblems(t, "without a published port", backendOf().GatewayAsClient(translated), "")
}

func TestRouteOverlaps(t *testing.T) {
	for prefix, want := range map[string]string{
		"10.64.0.0/24": "through tun0", "10.64.0.9/32": "del 10.64.0.9/32 dev tun0 table 52", "10.0.0.0/8": "", "0.0.0.0/0": "", "10.64.1.0/24": "",
	} {
		checkProblems(t, prefix, RouteOverlaps(shop, []Route{{netip.MustParsePrefix(prefix), "tun0", 52}}), want)
	}
}

func TestMasqueradedClients(t *testing.T) {
	first, second := []datapath.ClientFilter{{Count: 1}}, []datapath.ClientFilter{{Count: 2}}
	var m MasqueradedClients
	now := began
	for _, step := range []struct {
		name    string
		after   time.Duration
		filters []datapath.ClientFilter
		denied  uint64
		want    bool
	}{
		{"before the daemon's start", 0, first, 5, false},
		{"a denial", time.Second, first, 6, true},
		{"soon after it", time.Minute, first, 6, true},
		{"long after it", recentDenial, first, 6, false},
		{"another denial", time.Second, first, 7, true},
		{"another policy", time.Second, second, 8, false},
		{"no policy", time.Second, nil, 0, false},
		{"a new policy's denial", time.Second, first, 1, true},
	} {
		now = now.Add(step.after)
		if got := m.Observe(now, step.filters, step.denied); got != step.want {
			t.Errorf("%s: got %v, want %v", step.name, got, step.want)
		}
	}
}
