package judge

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func noneLeftBehind(overlay.Endpoint, overlay.ProtoPort) *tracing.Absence { return nil }

func TestListenerInOtherIPVersion(t *testing.T) {
	four := backendOf(overlay.Publish{Proto: "tcp", Port: 8080, Target: 80})
	both, six, neither := four, four, four
	both.IPv6 = netip.MustParsePrefix("fd00::2/64")
	six.IPv4, six.IPv6 = netip.Prefix{}, both.IPv6
	neither.IPv4 = netip.Prefix{}

	only4 := datapath.Listener{AddrPort: netip.MustParseAddrPort("0.0.0.0:80")}
	dual := datapath.Listener{AddrPort: netip.MustParseAddrPort("[::]:80")}
	only6 := datapath.Listener{AddrPort: dual.AddrPort, IsIPv6Only: true}
	for name, c := range map[string]struct {
		Workload
		sockets []datapath.Listener
		want    string
	}{
		"IPv6 for IPv4":       {four, []datapath.Listener{only6}, `on \[::\]:80 \(IPv6 only\).* listen on 0.0.0.0:80$`},
		"IPv4 for IPv6":       {six, []datapath.Listener{only4}, `on 0.0.0.0:80.* listen on \[::\]:80$`},
		"a dual-stack socket": {four, []datapath.Listener{dual}, ""},
		"a socket for each":   {four, []datapath.Listener{only6, only4}, ""},
		"IPv4 for both":       {both, []datapath.Listener{only4}, ""},
		"IPv6 for both":       {both, []datapath.Listener{only6}, ""},
		"unknown addresses":   {neither, []datapath.Listener{only4}, ""},
	} {
		listeners := func(string) []datapath.Listener { return c.sockets }
		checkProblems(t, name, c.NotListening(listeners, noneLeftBehind), c.want)
		checkProblems(t, name+", without a service", c.ListensOnBridge(listeners, nil), c.want)
	}
}
