package agent

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

type oneListener struct {
	Workloads
	socket datapath.Listener
}

func (w oneListener) Listeners(datapath.NS, string) ([]datapath.Listener, error) {
	return []datapath.Listener{w.socket}, nil
}

// A rollout and a drain need a server at only one of an endpoint's addresses.
func TestOneIPVersionIsEnough(t *testing.T) {
	four, six := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("fd00::2")
	only4, dual := datapath.Listener{AddrPort: datapath.Wildcard(four, 53)}, datapath.Listener{AddrPort: datapath.Wildcard(six, 53)}
	only6 := datapath.Listener{AddrPort: dual.AddrPort, IsIPv6Only: true}
	for _, c := range []struct {
		socket  datapath.Listener
		ips     []netip.Addr
		isBound bool
	}{
		{only4, []netip.Addr{four, six}, true},
		{only6, []netip.Addr{four, six}, true},
		{dual, []netip.Addr{four}, true},
		{only4, []netip.Addr{six}, false},
		{only6, []netip.Addr{four}, false},
	} {
		a := Agent{loop: &loop{common: &common{}}}
		a.Workloads = oneListener{socket: c.socket}
		s := server{ports: [][]overlay.ProtoPort{{{Proto: "udp", Port: 53}}}}
		s.row.IPs = c.ips
		if missing := a.unbound(t.Context(), s); (missing == "") != c.isBound {
			t.Errorf("%s for %v: %q is missing", c.socket, c.ips, missing)
		}
	}
}
