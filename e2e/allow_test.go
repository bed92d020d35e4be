//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// An address that several workloads may use moves to the one that announced it last, and a workload
// that acts as a router may send from its allowed sources. Sources that the network does not allow
// are rejected.
func TestAllowedAddresses(t *testing.T) {
	t.Parallel()
	w := common(t)
	a, b, c := w.Host(4), w.Host(5), w.Host(1)
	shared := []string{"10.61.0.50", "fd00:61::50"}
	net := w.network(a, "--subnet", "10.61.0.0/24,fd00:61::/64", "--allow-address", strings.Join(shared, ","))
	w.refused(a, 1, []string{net, "network update " + net + " --allow-source 192.168.50.0/24"}, "attach", "router", "--network", net, "--allow-source", "192.168.50.0/24")
	w.ok(c, "network", "update", net, "--allow-source", "192.168.0.0/16")
	w.attach(c, "client", net)
	for name, h := range map[string]*lab.Host{"one": a, "two": b} {
		w.attach(h, name, net, "--allow-address", strings.Join(shared, ","))
		w.serveIn(h, name)
		for _, ip := range shared {
			w.sh(h, fmt.Sprintf("ip -n %s addr add %s dev eth0 nodad", name, ip))
		}
	}
	for _, turn := range []struct {
		name string
		h    *lab.Host
	}{{"one", a}, {"two", b}, {"one", a}} {
		if err := turn.h.Run(t.Context(), in(turn.name, probe.Args("announce", append([]string{"eth0"}, shared...)...))...); err != nil {
			t.Fatal(err)
		}
		begin := time.Now()
		for _, ip := range shared {
			w.soon(testenv.Timeout, ip+" moves to "+turn.name, func(context.Context) error {
				said, err := w.fetches(c, "client", netip.AddrPortFrom(netip.MustParseAddr(ip), 80).String())
				if err == nil && !strings.Contains(said, "from "+turn.name) {
					err = fmt.Errorf("got a response from the wrong workload: %s", strings.TrimSpace(said))
				}
				return err
			})
		}
		t.Logf("%s has both addresses after %s", turn.name, time.Since(begin).Round(time.Millisecond))
	}

	router := w.attach(a, "router", net, "--allow-source", "192.168.50.0/24")
	w.sh(a, "ip -n router addr add 192.168.50.7/32 dev lo && ip -n router addr add 192.168.51.7/32 dev lo")
	w.sh(c, "ip -n client route add 192.168.48.0/21 via "+router.IPv4.Addr().String())
	if err := w.ping(c, "client", netip.MustParseAddr("192.168.50.7")); err != nil {
		t.Errorf("failed to reach an allowed source behind the router: %v", err)
	}
	if w.ping(c, "client", netip.MustParseAddr("192.168.51.7")) == nil {
		t.Error("the router replied from a source that is not allowed")
	}
	if d := w.examine(a); !slices.ContainsFunc(d.Findings, func(f cluster.Finding) bool {
		return strings.Contains(f.Found, "router in network "+net) && strings.Contains(f.Found, "192.168.51.7") && strings.Contains(f.Mend, "--allow-source 192.168.50.0/24,192.168.51.0/24")
	}) {
		t.Errorf("doctor does not report the dropped source: %+v", d.Findings)
	}
}
