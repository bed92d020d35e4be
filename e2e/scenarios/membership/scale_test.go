//go:build linux

package membership

import (
	"context"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/simcluster"
)

// This is the part of `make scale` with real daemons: after each step, all nodes are ready and every
// kernel has the expected FDB. Durations, elections and false reports depend on the machine's load, so
// they are only logged. Its daemons leave no room for a parallel test.
//
//heddle:tier release
func TestScale(t *testing.T) {
	harness.NeedRoot(t)
	const nodes = 20 // more than gossip's budgets of 16 cover (decision 93)
	f, err := fleet.New(t.Context(), t.Name(), nodes)
	if err != nil {
		t.Fatal(err)
	}
	env := harness.NewEnv(t, f.Cluster)
	t.Cleanup(func() {
		env.DumpLogsOnFailure()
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
	env.Sh(h, `for ns in /run/netns/heddle-*; do bridge -n "${ns##*/}" fdb add 02:00:00:00:00:99 dev vxlan0 dst 192.168.77.1 self; done`)
	if f.CheckFDB(h) == nil {
		t.Error("the FDB check missed an extra entry")
	}
}

// This is the part of `make scale` with simulated peers, at a small size. Each measurement checks the
// kernel's entries; the test adds the counts that must not depend on the number of nodes.
func TestAmongSimulatedPeers(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	const nodes, endpoints = 100, 500
	ctx := t.Context()
	c, err := simcluster.New(ctx, t.Name(), simcluster.Config{Nodes: nodes, Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	env := harness.NewEnv(t, c.Cluster)
	t.Cleanup(func() {
		env.DumpLogsOnFailure()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := c.Populate(ctx); err != nil {
		t.Fatal(err)
	}

	if err := c.WithPolicy(ctx, func() error {
		_, _, err := c.Churn(ctx, 20, 10*time.Millisecond)
		return err
	}); err != nil {
		t.Fatalf("remote changes: %v", err)
	}

	// Anti-entropy and memberlist open a few connections at any time, and more on a slow machine. An
	// attach or a restart that needed them would open one for each peer.
	const background = nodes / 2
	attaches, err := c.Attach(ctx, []int{0, 400, 2048})
	if err != nil || attaches.Connections > background {
		t.Fatalf("three attaches opened %d connections, want at most %d: %v", attaches.Connections, background, err)
	}
	restart, err := c.Restart(ctx)
	if err != nil || restart.Connections > background {
		t.Fatalf("a restart opened %d connections, want at most %d: %v", restart.Connections, background, err)
	}

	if rules, err := c.Publish(ctx); err != nil || rules > 70 {
		t.Fatalf("an ingress reply passes %d routing rules, want at most 70: %v", rules, err)
	}
}
