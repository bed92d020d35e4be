//go:build linux

package harness

import (
	"context"
	"flag"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Env is a cluster under test. Its helpers report failures to T.
type Env struct {
	*cluster.Cluster
	T *testing.T
	*finalChecks
}

// NewEnv wraps a cluster that the caller has started, and must close. It charges the test with the
// hosts' CPU time.
func NewEnv(t *testing.T, c *cluster.Cluster) Env {
	c.CPUMeter().Report(t)
	return Env{c, t, newFinalChecks()}
}

// InSubtest returns the same cluster with helpers that report to the subtest t.
func (env Env) InSubtest(t *testing.T) Env {
	env.T = t
	return env
}

// StartCluster creates a cluster for this test only.
func StartCluster(t *testing.T, cfg cluster.Config) Env {
	t.Helper()
	env := StartHosts(t, cfg)
	if err := env.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	return env
}

// StartHosts is like StartCluster, but does not run init or join.
func StartHosts(t *testing.T, cfg cluster.Config) Env {
	t.Helper()
	NeedRoot(t)
	c, err := cluster.NewHosts(t.Context(), t.Name(), withTestSettings(cfg))
	if err != nil {
		t.Fatal(err)
	}
	env := NewEnv(t, c)
	t.Cleanup(func() {
		env.RunFinalChecks()
		env.leaveAll()
		env.DumpLogsOnFailure()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	env.recordInventory()
	return env
}

// withTestSettings turns off the daemons' periodic resync, so that a missed kernel notification fails
// a test however long it waits. It also makes them handle merged packets as on a distribution's kernel.
func withTestSettings(cfg cluster.Config) cluster.Config {
	cfg.Lab.Env = append([]string{"HEDDLE_TEST_NO_RESYNC=1", "HEDDLE_TEST_WITHOUT=udp-decap"}, cfg.Lab.Env...)
	return cfg
}

// NeedRoot skips the test without root's capabilities, the basic tools or the built binary.
func NeedRoot(t *testing.T) {
	t.Helper()
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ping", "sysctl", "curl")
	if _, err := cluster.Bin(); err != nil {
		t.Skip("requires bin/heddle; run `make build`")
	}
}

// DumpLogsOnFailure prints the end of each daemon's log if the test has failed.
func (env Env) DumpLogsOnFailure() {
	if !env.T.Failed() {
		return
	}
	for _, h := range env.Hosts() {
		lines := strings.Split(strings.TrimSpace(h.DaemonLog()), "\n")
		env.T.Logf("%s: end of the daemon's log:\n%s", h.Name(), strings.Join(lines[max(0, len(lines)-25):], "\n"))
	}
}

// idleCluster holds a shared cluster that no test is using. At most one is kept, because even idle
// managers use CPU.
var idleCluster atomic.Pointer[cluster.Cluster]

// SharedCluster returns a cluster of three managers and two workers. The test must leave it
// unchanged, so that another test can reuse it.
func SharedCluster(t *testing.T) Env {
	t.Helper()
	NeedRoot(t)
	c := idleCluster.Swap(nil)
	if c == nil {
		var err error
		if c, err = cluster.New(context.Background(), "common", withTestSettings(cluster.Config{Managers: 3, Workers: 2})); err != nil {
			t.Fatal("failed to start the shared cluster:", err)
		}
	}
	env := NewEnv(t, c)
	t.Cleanup(func() {
		env.RunFinalChecks()
		env.DumpLogsOnFailure()
		if !t.Failed() && schedule.mayKeepIdleCluster() && idleCluster.CompareAndSwap(nil, c) {
			return
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return env
}

// Must ends the test if err is not nil.
func (env Env) Must(err error) {
	env.T.Helper()
	if err != nil {
		env.T.Fatal(err)
	}
}

// HostNamed returns the host with the given name.
func (env Env) HostNamed(name string) *lab.Host {
	env.T.Helper()
	i := slices.IndexFunc(env.Hosts(), func(h *lab.Host) bool { return h.Name() == name })
	if i < 0 {
		env.T.Fatalf("host %s not found", name)
	}
	return env.Hosts()[i]
}

// StandaloneHost returns host i for a test of node-local networks. At the end of the test it
// removes the networks and puts the host in a cluster, because a standalone host has a state file
// that only `heddle leave` removes.
func (env Env) StandaloneHost(i int) *lab.Host {
	h := env.Host(i)
	env.T.Cleanup(func() {
		ctx := context.Background()
		all, err := env.Do(ctx, h, "network", "ls", "-q")
		if err != nil {
			return // the host never had a network
		}
		if ids := strings.Fields(all); len(ids) > 0 {
			_, err = env.Do(ctx, h, append([]string{"network", "rm"}, ids...)...)
		}
		if _, lsErr := env.Do(ctx, h, "node", "ls"); err == nil && lsErr != nil {
			_, err = env.Do(ctx, h, "init", "--advertise-addr", h.Addr().String())
		}
		if err != nil && !env.T.Failed() {
			env.T.Error(err)
		}
	})
	return h
}

// Rounds is how many times faults are repeated. `make soak` raises it.
var Rounds = flag.Int("rounds", 1, "how many times fault tests repeat their faults")

// SlowTimeout is the timeout for checks that must pass eventually. Inspecting a whole host takes
// seconds on a busy machine.
const SlowTimeout = 30 * time.Second
