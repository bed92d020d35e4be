//go:build linux

package e2e

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// startRouted is like startHosts, but puts a router between the hosts.
func startRouted(t *testing.T, cfg cluster.Config) (env testEnv, r *lab.Router) {
	t.Helper()
	testenv.NeedTools(t, "sysctl")
	t.Cleanup(func() { // runs after the hosts have left the cluster
		if r != nil {
			r.Close()
		}
	})
	env = startHosts(t, cfg)
	for _, h := range env.Hosts() {
		env.markModified(h)
	}
	r, err := env.Route(cfg.Lab.IPv6)
	if err != nil {
		t.Fatal(err)
	}
	return env, r
}

// With a round trip of 250 ms, a lost SYN does not fail a join, and attach waits long enough for
// the other node. The test is not parallel, because a node that is short of CPU responds late.
func TestLongRoundTrip(t *testing.T) {
	env, router := startRouted(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	router.SetRoundTrip(250 * time.Millisecond)
	defer router.SetRoundTrip(0)
	dropped := router.DropSYN(5378)
	if err := env.Form(t.Context()); err != nil || !dropped() {
		t.Fatalf("join: %v; a SYN was dropped: %v", err, dropped())
	}
	env.heddle(a, "network", "create", "blue")
	for _, h := range []*lab.Host{b, a} {
		out, err := h.Output(t.Context(), "sh", "-c", "heddle attach "+h.Name()+" --network blue 2>&1")
		if err != nil || strings.Contains(out, "warning") {
			t.Errorf("attach on %s: %v: %s", h.Name(), err, out)
		}
	}
}

// While two nodes cannot reach each other, the backends on one leave the other's rotation.
// Doctor names the two nodes.
func TestOnePairIsPartitioned(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b, c := env.Host(1), env.Host(2), env.Host(3)
	network := env.createNetwork(a)
	vip := env.createVIPService(a, network)[0]
	env.startBackend(a, "far", network)
	env.startBackend(c, "near", network)
	env.attach(b, "client", network)
	awaitBackends := func(want ...string) {
		t.Helper()
		env.waitFor(2*testenv.Timeout, fmt.Sprint("the client uses ", want), func(context.Context) error {
			inClient := func(args []string) []string { return inNetns("client", args) }
			got := env.greet(b, inClient, vip, "-n", "16", "-timeout", "200ms")
			if len(got.Errors) > 0 || !slices.Equal(slices.Sorted(maps.Keys(got.By)), want) {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
	}
	awaitBackends("far", "near")
	if err := env.Partition([]*lab.Host{a}, []*lab.Host{b}); err != nil {
		t.Fatal(err)
	}
	awaitBackends("near")
	f := env.awaitFinding(b, "peers", "problem", "between n2 and n1")
	if strings.Contains(f.Mend, "node rm") {
		t.Errorf("doctor suggests %q", f.Mend)
	}
	if err := env.EndPartitions(); err != nil {
		t.Fatal(err)
	}
	awaitBackends("far", "near")
}
