//go:build linux

// Package e2e contains the end-to-end tests, which run heddle on simulated hosts and drive it
// through its CLI. They require root and the built binary (make build).
package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestMain(m *testing.M) {
	lab.Main()
	probe.Main()
	code := m.Run()
	if c := idleCluster.Load(); c != nil {
		if err := c.Close(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// testEnv is a cluster under test. Its helpers report failures to t.
type testEnv struct {
	*cluster.Cluster
	t *testing.T
	*finalChecks
}

// startCluster creates a cluster for this test only.
func startCluster(t *testing.T, cfg cluster.Config) testEnv {
	t.Helper()
	env := startHosts(t, cfg)
	if err := env.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	return env
}

// startHosts is like startCluster, but does not run init or join.
func startHosts(t *testing.T, cfg cluster.Config) testEnv {
	t.Helper()
	needRoot(t)
	c, err := cluster.NewHosts(t.Context(), t.Name(), withoutResync(cfg))
	if err != nil {
		t.Fatal(err)
	}
	env := testEnv{c, t, newFinalChecks()}
	t.Cleanup(func() {
		env.runFinalChecks()
		env.leaveAll()
		env.dumpLogsOnFailure()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	env.recordInventory()
	return env
}

// withoutResync turns off the daemons' periodic resync, so that a missed kernel notification fails
// a test however long it waits.
func withoutResync(cfg cluster.Config) cluster.Config {
	cfg.Lab.Env = append([]string{"HEDDLE_TEST_NO_RESYNC=1"}, cfg.Lab.Env...)
	return cfg
}

func needRoot(t *testing.T) {
	t.Helper()
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip", "nft")
	if _, err := cluster.Bin(); err != nil {
		t.Skip("requires bin/heddle; run `make build`")
	}
}

// dumpLogsOnFailure prints the end of each daemon's log if the test has failed.
func (env testEnv) dumpLogsOnFailure() {
	if !env.t.Failed() {
		return
	}
	for _, h := range env.Hosts() {
		lines := strings.Split(strings.TrimSpace(h.DaemonLog()), "\n")
		env.t.Logf("%s: end of the daemon's log:\n%s", h.Name(), strings.Join(lines[max(0, len(lines)-25):], "\n"))
	}
}

// idleCluster holds a shared cluster that no test is using. At most one is kept, because even idle
// managers use CPU.
var idleCluster atomic.Pointer[cluster.Cluster]

// sharedCluster returns a cluster of three managers and two workers. The test must leave it
// unchanged, so that another test can reuse it.
func sharedCluster(t *testing.T) testEnv {
	t.Helper()
	needRoot(t)
	c := idleCluster.Swap(nil)
	if c == nil {
		var err error
		if c, err = cluster.New(context.Background(), "common", withoutResync(cluster.Config{Managers: 3, Workers: 2})); err != nil {
			t.Fatal("failed to start the shared cluster:", err)
		}
	}
	env := testEnv{c, t, newFinalChecks()}
	t.Cleanup(func() {
		env.runFinalChecks()
		env.dumpLogsOnFailure()
		if !t.Failed() && idleCluster.CompareAndSwap(nil, c) {
			return
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return env
}

// heddle runs the CLI on a host and returns its output. The command must succeed.
func (env testEnv) heddle(h *lab.Host, args ...string) string {
	env.t.Helper()
	out, err := env.Do(env.t.Context(), h, args...)
	if err != nil {
		env.t.Fatal(err)
	}
	return out
}

// heddleJSON is like heddle, but decodes the JSON output into v.
func (env testEnv) heddleJSON(h *lab.Host, v any, args ...string) {
	env.t.Helper()
	if err := env.JSON(env.t.Context(), h, v, args...); err != nil {
		env.t.Fatal(err)
	}
}

// heddleFails runs heddle on a host and expects it to exit with code and a one-line error. The
// error must match every regular expression in patterns, ignoring case.
func (env testEnv) heddleFails(h *lab.Host, code int, patterns []string, args ...string) {
	env.t.Helper()
	_, err := env.Do(env.t.Context(), h, args...)
	env.checkFailure(err, code, patterns)
}

// checkFailure checks the error of a command in the same way as heddleFails.
func (env testEnv) checkFailure(err error, code int, patterns []string) {
	env.t.Helper()
	e, ok := errors.AsType[*lab.ExitError](err)
	if !ok {
		env.t.Errorf("got %v, want a non-zero exit code", err)
		return
	}
	if e.Code != code {
		env.t.Errorf("%v: exit code = %d, want %d", e.Args, e.Code, code)
	}
	lines := strings.Split(strings.TrimSuffix(e.Stderr, "\n"), "\n")
	lines = slices.DeleteFunc(lines, func(l string) bool { return strings.HasPrefix(l, "waiting for ") }) // older versions print progress even without a terminal
	if len(lines) != 1 {
		env.t.Errorf("%v: the error has %d lines, want one:\n%s", e.Args, len(lines), e.Stderr)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?i)" + pattern).MatchString(e.Stderr) {
			env.t.Errorf("%v: the error does not match %q: %s", e.Args, pattern, e.Stderr)
		}
	}
}

// createNetwork creates a network that is removed when the test ends, and returns its name.
func (env testEnv) createNetwork(h *lab.Host, flags ...string) string {
	env.t.Helper()
	name := strings.ToLower(regexp.MustCompile("[^a-zA-Z0-9]+").ReplaceAllString(env.t.Name(), "-"))
	name = name[max(0, len(name)-50):] + fmt.Sprint(time.Now().UnixNano()%1e6)
	name = strings.TrimLeft(name, "-")
	env.heddle(h, append([]string{"network", "create", name}, flags...)...)
	env.t.Cleanup(func() {
		env.runFinalChecks()
		err := eventually(context.Background(), testenv.Timeout, func(ctx context.Context) error {
			_, err := env.Do(ctx, h, "network", "rm", name)
			return err
		})
		if err != nil && !env.t.Failed() {
			env.t.Error(err)
		}
	})
	return name
}

// attach attaches a workload that is detached when the test ends.
func (env testEnv) attach(h *lab.Host, name, network string, flags ...string) cluster.Endpoint {
	env.t.Helper()
	if warning := env.heddleStderr(h, append([]string{"attach", name, "--network", network}, flags...)...); strings.Contains(warning, "not acknowledged") {
		env.t.Log(warning)
	}
	return env.detachLater(h, name)
}

// detachLater returns a workload's endpoint, and detaches the workload when the test ends.
func (env testEnv) detachLater(h *lab.Host, name string) cluster.Endpoint {
	env.t.Helper()
	env.t.Cleanup(func() {
		env.runFinalChecks()
		_, _ = env.Do(context.Background(), h, "detach", name)
	})
	e := env.endpoint(h, name)
	if e.Name == "" {
		env.t.Fatalf("%s does not list %s after attaching it", h.Name(), name)
	}
	return e
}

// endpoint returns the endpoint of a workload on h, or the zero Endpoint if there is none.
func (env testEnv) endpoint(h *lab.Host, name string) cluster.Endpoint {
	env.t.Helper()
	var rows []cluster.Endpoint
	if err := cluster.Daemon(h).Get(env.t.Context(), "/v1/endpoints?local=1", &rows); err != nil {
		env.t.Fatal(err)
	}
	for _, r := range rows {
		if r.Name == name {
			return r
		}
	}
	return cluster.Endpoint{}
}

// inNetns wraps a command so that it runs in a workload's network namespace.
func inNetns(workload string, args []string) []string {
	return append([]string{"ip", "netns", "exec", workload}, args...)
}

// ping sends one echo request from a workload to each address. The replies must arrive within a
// second.
func (env testEnv) ping(h *lab.Host, workload string, to ...netip.Addr) error {
	args := []string{}
	for _, a := range to {
		args = append(args, a.String())
	}
	return h.Run(env.t.Context(), inNetns(workload, probe.Args("ping", args...))...)
}

// checkReachable fails the test unless the first ping to each of the endpoint's addresses gets a
// reply.
func (env testEnv) checkReachable(h *lab.Host, workload string, to cluster.Endpoint) {
	env.t.Helper()
	for _, a := range endpointAddrs(to) {
		if err := env.ping(h, workload, a); err != nil {
			env.t.Errorf("%s cannot reach %s: %v", workload, to.Name, err)
		}
	}
}

func endpointAddrs(e cluster.Endpoint) (out []netip.Addr) {
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			out = append(out, p.Addr())
		}
	}
	return out
}

// waitFor retries step and fails the test unless it succeeds within d.
func (env testEnv) waitFor(d time.Duration, what string, step func(context.Context) error) {
	env.t.Helper()
	if err := eventually(env.t.Context(), d, step); err != nil {
		env.t.Errorf("%s: %v", what, err)
	}
}

// eventually is cluster.Eventually for steps that start processes. After a failed attempt it sleeps
// for as long as the attempt took, so that polling does not starve other tests of CPU.
func eventually(ctx context.Context, d time.Duration, step func(context.Context) error) error {
	return cluster.Eventually(ctx, d, func(ctx context.Context) error {
		start := time.Now()
		err := step(ctx)
		if err != nil {
			time.Sleep(min(time.Since(start), d/20))
		}
		return err
	})
}

// startPing pings from a workload every 10 ms. The returned function stops it and fails the test,
// with the times of the losses, if any ping was lost.
func (env testEnv) startPing(h *lab.Host, workload string, to ...netip.Addr) func() {
	env.t.Helper()
	return env.startPingWith(h, 10*time.Millisecond, to, func(args []string) []string { return inNetns(workload, args) })
}

// startPingWith is like startPing, with a custom interval and command wrapper.
func (env testEnv) startPingWith(h *lab.Host, every time.Duration, to []netip.Addr, wrap func(args []string) []string) func() {
	env.t.Helper()
	errs, err := os.CreateTemp(env.t.TempDir(), "ping")
	if err != nil {
		env.t.Fatal(err)
	}
	args := []string{"-c", "0", "-i", every.String()}
	for _, a := range to {
		args = append(args, a.String())
	}
	p, err := h.Start(lab.Command{Args: wrap(probe.Args("ping", args...)), Stdout: errs, Stderr: errs})
	if err != nil {
		env.t.Fatal(err)
	}
	return func() {
		env.t.Helper()
		_ = p.Signal(2)
		err := p.Wait(env.t.Context())
		b, _ := os.ReadFile(errs.Name())
		if output := strings.TrimSpace(string(b)); err != nil {
			env.t.Errorf("traffic to %s was lost: %s", to, output)
		} else {
			env.t.Log(output)
		}
	}
}
