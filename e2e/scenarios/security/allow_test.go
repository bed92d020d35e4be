//go:build linux

package security

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// An address that several workloads may use moves to the one that announced it last, and a workload
// that acts as a router may send from its allowed sources. Sources that the network does not allow
// are rejected.
//
//heddle:tier core
func TestAllowedAddresses(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b, c := env.Host(4), env.Host(5), env.Host(1)
	shared := []string{"10.61.0.50", "fd00:61::50"}
	net := env.CreateNetwork(a, "--subnet", "10.61.0.0/24,fd00:61::/64", "--allow-address", strings.Join(shared, ","))
	env.HeddleFails(a, 1, []string{net, "network update " + net + " --allow-source 192.168.50.0/24"}, "attach", "router", "--network", net, "--allow-source", "192.168.50.0/24")
	env.Heddle(c, "network", "update", net, "--allow-source", "192.168.0.0/16")
	env.Attach(c, "client", net)
	for name, h := range map[string]*lab.Host{"one": a, "two": b} {
		env.Attach(h, name, net, "--allow-address", strings.Join(shared, ","))
		env.ServeIn(h, name)
		for _, ip := range shared {
			env.Sh(h, fmt.Sprintf("ip -n %s addr add %s dev eth0 nodad", name, ip))
		}
	}
	for _, step := range []struct {
		name string
		h    *lab.Host
	}{{"one", a}, {"two", b}, {"one", a}} {
		if err := step.h.Run(t.Context(), harness.InNetns(step.name, probe.Args("announce", append([]string{"eth0"}, shared...)...))...); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		for _, ip := range shared {
			env.WaitFor(testenv.Timeout, ip+" moves to "+step.name, func(context.Context) error {
				output, err := env.Fetch(c, "client", netip.AddrPortFrom(netip.MustParseAddr(ip), 80).String())
				if err == nil && !strings.Contains(output, "from "+step.name) {
					err = fmt.Errorf("got a response from the wrong workload: %s", strings.TrimSpace(output))
				}
				return err
			})
		}
		t.Logf("%s has both addresses after %s", step.name, time.Since(start).Round(time.Millisecond))
	}

	router := env.Attach(a, "router", net, "--allow-source", "192.168.50.0/24")
	env.Sh(a, "ip -n router addr add 192.168.50.7/32 dev lo && ip -n router addr add 192.168.51.7/32 dev lo")
	env.Sh(c, "ip -n client route add 192.168.48.0/21 via "+router.IPv4.Addr().String())
	if err := env.Ping(c, "client", netip.MustParseAddr("192.168.50.7")); err != nil {
		t.Errorf("failed to reach an allowed source behind the router: %v", err)
	}
	if env.Ping(c, "client", netip.MustParseAddr("192.168.51.7")) == nil {
		t.Error("the router replied from a source that is not allowed")
	}
	if d := env.Doctor(a); !slices.ContainsFunc(d.Findings, func(f cluster.Finding) bool {
		return strings.Contains(f.Found, "router in network "+net) && strings.Contains(f.Found, "192.168.51.7") && strings.Contains(f.Mend, "--allow-source 192.168.50.0/24,192.168.51.0/24")
	}) {
		t.Errorf("doctor does not report the dropped source: %+v", d.Findings)
	}
}
