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
	if c := idle.Load(); c != nil {
		if err := c.Close(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// world is a cluster under test.
type world struct {
	*cluster.Cluster
	t *testing.T
	*judges
}

// start creates a cluster for this test only.
func start(t *testing.T, cfg cluster.Config) world {
	t.Helper()
	w := startHosts(t, cfg)
	if err := w.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	return w
}

// startHosts is like start, but does not run init or join.
func startHosts(t *testing.T, cfg cluster.Config) world {
	t.Helper()
	needRoot(t)
	c, err := cluster.NewHosts(t.Context(), t.Name(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	w := world{c, t, newJudges()}
	t.Cleanup(func() {
		w.judge()
		w.leave()
		w.logs()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	w.recordInventory()
	return w
}

func needRoot(t *testing.T) {
	t.Helper()
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip", "nft")
	if _, err := cluster.Bin(); err != nil {
		t.Skip("requires bin/heddle; run `make build`")
	}
}

// logs prints the end of each daemon's log if the test has failed.
func (w world) logs() {
	if !w.t.Failed() {
		return
	}
	for _, h := range w.Hosts() {
		lines := strings.Split(strings.TrimSpace(h.DaemonLog()), "\n")
		w.t.Logf("%s: end of the daemon's log:\n%s", h.Name(), strings.Join(lines[max(0, len(lines)-25):], "\n"))
	}
}

// idle holds a shared cluster that no test is using. At most one is kept, because even idle
// managers use CPU.
var idle atomic.Pointer[cluster.Cluster]

// common returns a cluster of three managers and two workers. The test must leave it unchanged, so
// that another test can reuse it.
func common(t *testing.T) world {
	t.Helper()
	needRoot(t)
	c := idle.Swap(nil)
	if c == nil {
		var err error
		if c, err = cluster.New(context.Background(), "common", cluster.Config{Managers: 3, Workers: 2}); err != nil {
			t.Fatal("failed to start the shared cluster:", err)
		}
	}
	w := world{c, t, newJudges()}
	t.Cleanup(func() {
		w.judge()
		w.logs()
		if !t.Failed() && idle.CompareAndSwap(nil, c) {
			return
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return w
}

// ok runs heddle on a host and returns its output. The command must succeed.
func (w world) ok(h *lab.Host, args ...string) string {
	w.t.Helper()
	out, err := w.Do(w.t.Context(), h, args...)
	if err != nil {
		w.t.Fatal(err)
	}
	return out
}

// decode is like ok, but decodes the JSON output into v.
func (w world) decode(h *lab.Host, v any, args ...string) {
	w.t.Helper()
	if err := w.JSON(w.t.Context(), h, v, args...); err != nil {
		w.t.Fatal(err)
	}
}

// refused runs heddle on a host and expects it to exit with code and a one-line error. The error
// must match every regular expression in words, ignoring case.
func (w world) refused(h *lab.Host, code int, words []string, args ...string) {
	w.t.Helper()
	_, err := w.Do(w.t.Context(), h, args...)
	w.isRefusal(err, code, words)
}

func (w world) isRefusal(err error, code int, words []string) {
	w.t.Helper()
	e, ok := errors.AsType[*lab.ExitError](err)
	if !ok {
		w.t.Errorf("got %v, want a non-zero exit code", err)
		return
	}
	if e.Code != code {
		w.t.Errorf("%v: exit code = %d, want %d", e.Args, e.Code, code)
	}
	lines := strings.Split(strings.TrimSuffix(e.Stderr, "\n"), "\n")
	lines = slices.DeleteFunc(lines, func(l string) bool { return strings.HasPrefix(l, "waiting for ") }) // older versions print progress even without a terminal
	if len(lines) != 1 {
		w.t.Errorf("%v: the error has %d lines, want one:\n%s", e.Args, len(lines), e.Stderr)
	}
	for _, word := range words {
		if !regexp.MustCompile("(?i)" + word).MatchString(e.Stderr) {
			w.t.Errorf("%v: the error does not match %q: %s", e.Args, word, e.Stderr)
		}
	}
}

// network creates a network that is removed when the test ends, and returns its name.
func (w world) network(h *lab.Host, flags ...string) string {
	w.t.Helper()
	name := strings.ToLower(regexp.MustCompile("[^a-zA-Z0-9]+").ReplaceAllString(w.t.Name(), "-"))
	name = name[max(0, len(name)-50):] + fmt.Sprint(time.Now().UnixNano()%1e6)
	name = strings.TrimLeft(name, "-")
	w.ok(h, append([]string{"network", "create", name}, flags...)...)
	w.t.Cleanup(func() {
		w.judge()
		err := eventually(context.Background(), testenv.Timeout, func(ctx context.Context) error {
			_, err := w.Do(ctx, h, "network", "rm", name)
			return err
		})
		if err != nil && !w.t.Failed() {
			w.t.Error(err)
		}
	})
	return name
}

// attach attaches a workload that is detached when the test ends.
func (w world) attach(h *lab.Host, name, network string, flags ...string) cluster.Endpoint {
	w.t.Helper()
	w.ok(h, append([]string{"attach", name, "--network", network}, flags...)...)
	w.t.Cleanup(func() {
		w.judge()
		_, _ = w.Do(context.Background(), h, "detach", name)
	})
	e := w.endpoint(h, name)
	if e.Name == "" {
		w.t.Fatalf("%s does not list %s after attaching it", h.Name(), name)
	}
	return e
}

// endpoint returns the endpoint of a workload on h, or the zero Endpoint if there is none.
func (w world) endpoint(h *lab.Host, name string) cluster.Endpoint {
	w.t.Helper()
	var rows []cluster.Endpoint
	if err := cluster.Daemon(h).Get(w.t.Context(), "/v1/endpoints?local=1", &rows); err != nil {
		w.t.Fatal(err)
	}
	for _, r := range rows {
		if r.Name == name {
			return r
		}
	}
	return cluster.Endpoint{}
}

// in wraps a command so that it runs in a workload's network namespace.
func in(workload string, args []string) []string {
	return append([]string{"ip", "netns", "exec", workload}, args...)
}

// ping sends one echo request from a workload to each address. The replies must arrive within a
// second.
func (w world) ping(h *lab.Host, workload string, to ...netip.Addr) error {
	args := []string{}
	for _, a := range to {
		args = append(args, a.String())
	}
	return h.Run(w.t.Context(), in(workload, probe.Args("ping", args...))...)
}

// reaches fails the test unless the first ping to each of the endpoint's addresses gets a reply.
func (w world) reaches(h *lab.Host, workload string, to cluster.Endpoint) {
	w.t.Helper()
	for _, a := range addrs(to) {
		if err := w.ping(h, workload, a); err != nil {
			w.t.Errorf("%s cannot reach %s: %v", workload, to.Name, err)
		}
	}
}

func addrs(e cluster.Endpoint) (out []netip.Addr) {
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			out = append(out, p.Addr())
		}
	}
	return out
}

// soon retries step and fails the test unless it succeeds within d.
func (w world) soon(d time.Duration, what string, step func(context.Context) error) {
	w.t.Helper()
	if err := eventually(w.t.Context(), d, step); err != nil {
		w.t.Errorf("%s: %v", what, err)
	}
}

// eventually is cluster.Eventually for steps that start processes. After a failed attempt it sleeps
// for as long as the attempt took, so that polling does not starve other tests of CPU.
func eventually(ctx context.Context, d time.Duration, step func(context.Context) error) error {
	return cluster.Eventually(ctx, d, func(ctx context.Context) error {
		begun := time.Now()
		err := step(ctx)
		if err != nil {
			time.Sleep(min(time.Since(begun), d/20))
		}
		return err
	})
}

// stream pings from a workload every 10 ms. The returned function stops it and fails the test, with
// the times of the losses, if any ping was lost.
func (w world) stream(h *lab.Host, workload string, to ...netip.Addr) func() {
	w.t.Helper()
	return w.streamBy(h, 10*time.Millisecond, to, func(args []string) []string { return in(workload, args) })
}

// streamBy is like stream, with a custom interval and command wrapper.
func (w world) streamBy(h *lab.Host, every time.Duration, to []netip.Addr, in func(args []string) []string) func() {
	w.t.Helper()
	errs, err := os.CreateTemp(w.t.TempDir(), "ping")
	if err != nil {
		w.t.Fatal(err)
	}
	args := []string{"-c", "0", "-i", every.String()}
	for _, a := range to {
		args = append(args, a.String())
	}
	p, err := h.Start(lab.Command{Args: in(probe.Args("ping", args...)), Stdout: errs, Stderr: errs})
	if err != nil {
		w.t.Fatal(err)
	}
	return func() {
		w.t.Helper()
		_ = p.Signal(2)
		err := p.Wait(w.t.Context())
		b, _ := os.ReadFile(errs.Name())
		if output := strings.TrimSpace(string(b)); err != nil {
			w.t.Errorf("traffic to %s was lost: %s", to, output)
		} else {
			w.t.Log(output)
		}
	}
}
