//go:build linux

package e2e

import (
	"context"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/fleet"
)

// This is `make scale` with 12 nodes: after each step, all nodes are ready and every kernel has the
// expected FDB. Durations, elections and false reports depend on the machine's load, so they are
// only logged.
func TestScale(t *testing.T) {
	t.Parallel()
	needRoot(t)
	const nodes = 12
	f, err := fleet.New(t.Context(), t.Name(), nodes)
	if err != nil {
		t.Fatal(err)
	}
	env := testEnv{f.Cluster, t, newFinalChecks()}
	t.Cleanup(func() {
		env.dumpLogsOnFailure()
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	})
	for _, s := range append([]fleet.Step{fleet.GrowTo(nodes)}, fleet.Disruptions()...) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		r, err := f.Run(ctx, s)
		cancel()
		if err != nil {
			t.Fatalf("%s: %v", s.Name, err)
		}
		t.Logf("%s: %v, %d elections, false down reports: %q", s.Name, r.Took.Round(time.Millisecond), r.Elections, r.FalseDown)
	}

	// The check must notice a wrong entry. The daemon is paused so that it cannot repair it.
	h := f.Host(nodes)
	if err := h.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(h, `for ns in /run/netns/heddle-*; do bridge -n "${ns##*/}" fdb add 02:00:00:00:00:99 dev vxlan0 dst 192.168.77.1 self; done`)
	if f.CheckFDB(h) == nil {
		t.Error("the FDB check missed an extra entry")
	}
}
