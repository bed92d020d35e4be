package kernel

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// Egress keeps working when an existing uplink is renumbered.
func TestUplinkIsRenumbered(t *testing.T) {
	n := newNode(t)
	e := datapathtest.Endpoint{N: 1, NS: n.Workload(t, "w")}
	n.o.Endpoints = []datapathtest.Endpoint{e}
	old := n.o.WithEgress()
	to := map[netip.Addr]netip.Addr{
		netip.MustParseAddr("169.254.128.0"): netip.MustParseAddr("169.254.169.254"),
		netip.MustParseAddr("169.254.128.1"): netip.MustParseAddr("169.254.169.255"),
	}
	move := func(a *netip.Addr) {
		if at, ok := to[*a]; ok {
			*a = at
		}
	}
	for i := range old.Addresses {
		a := old.Addresses[i].Prefix.Addr()
		move(&a)
		old.Addresses[i].Prefix = netip.PrefixFrom(a, old.Addresses[i].Prefix.Bits())
	}
	for i := range old.Neighbors {
		move(&old.Neighbors[i].IP)
	}
	for i := range old.Routes {
		move(&old.Routes[i].Via)
	}
	serveIdentity(t, hostPath(n.host), "host", 9000)
	for _, c := range []datapath.Config{old, n.o.WithEgress()} {
		must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", e.Owner()))
		if wrong := n.pendingOps(t, &c); len(wrong) > 0 {
			t.Errorf("operations remain: %v", wrong)
		}
		if name, _, err := requestFrom(t, e.NS.Path, "tcp", "10.99.0.1:9000"); name != "host" {
			t.Errorf("request from the workload to the host: got %q, %v", name, err)
		}
	}
}
