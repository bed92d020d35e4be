//go:build linux

package e2e

import (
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
