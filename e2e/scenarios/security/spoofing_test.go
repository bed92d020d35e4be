//go:build linux

package security

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Spoofed frames are dropped, and counted by kind, on the sender's node. Legitimate frames are not,
// however the workload obtained its addresses.
//
//heddle:tier core
func TestSpoofedFramesAreDropped(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	net, second := env.CreateNetwork(a, "--subnet", "10.31.0.0/24", "--subnet", "fd00:31::/64"), env.CreateNetwork(a, "--ipv6")
	forger := env.Attach(a, "forger", net)
	beside, far := env.Attach(a, "beside", net), env.Attach(b, "far", net)
	env.Heddle(a, "attach", "forger", "--network", second)
	checkConnectivity := func() {
		t.Helper()
		env.CheckReachable(a, "forger", beside)
		env.CheckReachable(a, "forger", far)
		env.CheckReachable(a, "beside", forger)
		env.CheckReachable(b, "far", forger)
	}
	checkConnectivity()
	env.Sh(a, "ip -n forger link set eth0 down && ip -n forger addr del "+forger.IPv6.String()+" dev eth0 2>/dev/null; ip -n forger link set eth0 up")
	env.WaitFor(testenv.Timeout, "the workload's addresses are restored", func(context.Context) (err error) {
		for _, ip := range harness.EndpointAddrs(forger) {
			err = errors.Join(err, env.Ping(b, "far", ip))
		}
		return err
	})
	checkConnectivity() // after duplicate address detection for the link-local address
	for _, h := range []*lab.Host{a, b} {
		if got := env.SpoofCounters(h); len(got) > 0 {
			t.Fatalf("%s counted legitimate frames as spoofed: %v", h.Name(), got)
		}
	}

	identity := func(e cluster.Endpoint) string {
		return fmt.Sprintf("%s,%s,%s", e.MAC, e.IPv4.Addr(), e.IPv6.Addr())
	}
	out, err := a.Output(t.Context(), harness.InNetns("forger", probe.Args("spoof", "-me", identity(forger), "-other", identity(beside),
		"-gateway", "02:68:65:64:00:01,10.31.0.1,fd00:31::1"))...)
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]uint64{}
	if err := json.Unmarshal([]byte(out), &want); err != nil {
		t.Fatal(err)
	}
	delete(want, "") // legitimate frames
	if len(want) < 8 {
		t.Errorf("the probe spoofed too few kinds of frames: %v", want)
	}
	if got := env.SpoofCounters(a); !maps.Equal(got, want) {
		t.Errorf("spoofed frame counters = %v, want %v", got, want)
	}
	checkConnectivity()
}
