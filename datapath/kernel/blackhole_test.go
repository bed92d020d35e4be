package kernel

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
)

// Routes that drop traffic to a link's subnets are reported.
func TestBlackholeRoutes(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	ns := h.Workload(t, "web")
	ip(t, ns.Path, "link", "add", "eth0", "type", "bridge")
	ip(t, ns.Path, "link", "set", "eth0", "up")
	ip(t, ns.Path, "addr", "add", "10.61.0.2/24", "dev", "eth0")
	ip(t, ns.Path, "addr", "add", "fd00:61::2/64", "dev", "eth0", "nodad")
	to := []netip.Prefix{netip.MustParsePrefix("10.61.0.0/24"), netip.MustParsePrefix("fd00:61::/64")}
	for _, tt := range []struct {
		route []string
		want  string
	}{
		{[]string{"blackhole", "10.61.0.8/29"}, "[{blackhole 10.61.0.8/29 254 10.61.0.0/24}]"},
		{[]string{"unreachable", "10.61.0.9"}, "[{unreachable 10.61.0.9/32 254 10.61.0.0/24}]"},
		{[]string{"prohibit", "fd00:61::/80"}, "[{prohibit fd00:61::/80 254 fd00:61::/64}]"},
		{[]string{"blackhole", "fd00:61::9"}, "[{blackhole fd00:61::9/128 254 fd00:61::/64}]"},
		{[]string{"blackhole", "10.0.0.0/8"}, "[]"}, // the link's route is narrower
		{[]string{"blackhole", "10.62.0.0/24"}, "[]"},
		{[]string{"blackhole", "10.61.0.8/29", "table", "100"}, "[]"}, // no rule uses this table
	} {
		ip(t, ns.Path, append([]string{"route", "add"}, tt.route...)...)
		got, err := h.Host.BlackholeRoutes(ns, to...)
		if fmt.Sprint(got) != tt.want || err != nil {
			t.Errorf("%v: %v, %v; want %s", tt.route, got, err, tt.want)
		}
		ip(t, ns.Path, append([]string{"route", "del"}, tt.route...)...)
	}
}

// The kernel answers a route lookup with a different error for each type of dropping route.
func TestLookupRouteNamesBlackholeRoute(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	ns := h.Workload(t, "web")
	ip(t, ns.Path, "link", "set", "lo", "up")
	ip(t, ns.Path, "rule", "add", "to", "10.64.0.0/16", "lookup", "100")
	for _, tt := range []struct{ add, to, kind, route string }{
		{"route add blackhole 10.0.0.0/8", "10.61.0.9", "blackhole", "blackhole 10.0.0.0/8"},
		{"route add blackhole 10.61.0.8/29", "10.61.0.9", "blackhole", "blackhole 10.61.0.8/29"},
		{"route add unreachable 10.62.0.9", "10.62.0.9", "unreachable", "unreachable 10.62.0.9/32"},
		{"route add prohibit 10.64.0.0/16 table 100", "10.64.0.1", "prohibit", "prohibit 10.64.0.0/16 table 100"},
		{"route add prohibit fd00:61::/80", "fd00:61::9", "prohibit", "prohibit fd00:61::/80"},
		{"route add blackhole fd00:62::9", "fd00:62::9", "blackhole", "blackhole fd00:62::9/128"},
		{"route add unreachable fd00:63::/64", "fd00:63::9", "unreachable", "unreachable fd00:63::/64"},
		{"rule add to 192.0.2.0/24 blackhole", "192.0.2.1", "blackhole", ""},
	} {
		ip(t, ns.Path, strings.Fields(tt.add)...)
		got, err := hostinfo.Tracer{Host: h.Host}.LookupRoute(ns, netip.MustParseAddr(tt.to))
		if want := (hostinfo.RouteResult{Sink: tt.kind, SinkRoute: tt.route}); got != want || err != nil {
			t.Errorf("after ip %s: got %+v, %v; want %+v", tt.add, got, err, want)
		}
	}
	if got, _ := (hostinfo.Tracer{Host: h.Host}).LookupRoute(ns, netip.MustParseAddr("198.51.100.1")); got != (hostinfo.RouteResult{}) {
		t.Errorf("without a route: got %+v", got)
	}
}

// Input and output chains that drop or reject packets are reported.
func TestRejectingChains(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	path := hostPath(h)
	for _, tt := range []struct{ rules, want string }{
		{"table inet f {\nchain i { type filter hook input priority 0; policy drop;\n}\n}\n", "[{inet f i false}]"},
		{"table ip f {\nchain no { counter drop\n}\nchain o { type filter hook output priority 0;\ntcp dport 80 jump no\n}\n}\n", "[{ip f o true}]"},
		{"table inet f {\nchain i { type filter hook input priority 0;\nip saddr 10.0.0.1 reject\n}\nchain o { type filter hook output priority 0;\naccept\n}\n}\n", "[{inet f i false}]"},
		{"table inet f {\nchain w { type filter hook forward priority 0; policy drop;\n}\n}\n", "[]"},
		{"table inet heddle-x {\nchain i { type filter hook input priority 0; policy drop;\n}\n}\n", "[]"},
	} {
		file := filepath.Join(t.TempDir(), "rules")
		must(t, os.WriteFile(file, []byte("flush ruleset\n"+tt.rules), 0o600))
		run(t, path, "nft", "-f", file)
		if got, err := h.Host.DroppingChains(datapath.NS{}); fmt.Sprint(got) != tt.want || err != nil {
			t.Errorf("%s: %v, %v; want %s", tt.rules, got, err, tt.want)
		}
	}
}
