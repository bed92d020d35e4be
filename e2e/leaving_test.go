//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// health returns a workload's health according to h's cached state.
func health(h *lab.Host, network, workload string) (string, error) {
	var held struct{ Endpoints []cluster.Endpoint }
	if err := cluster.Daemon(h).Get(context.Background(), "/v1/copy", &held); err != nil {
		return "", err
	}
	for _, e := range held.Endpoints {
		if e.Network == network && e.Name == workload {
			return e.Health, nil
		}
	}
	return "", fmt.Errorf("%s has no record of %s", h.Name(), workload)
}

// awaitHealth waits until a workload's health starts with state on every host, and returns the time
// elapsed since from.
func (w world) awaitHealth(from time.Time, network, workload, state string) time.Duration {
	w.t.Helper()
	var last time.Duration
	for _, h := range w.Hosts() {
		for {
			got, err := health(h, network, workload)
			if err == nil && strings.HasPrefix(got, state) {
				break
			}
			if time.Since(from) > testenv.Timeout {
				w.t.Fatalf("%s reports %s as %q, want %q: %v", h.Name(), workload, got, state, err)
			}
			time.Sleep(time.Millisecond)
		}
		last = max(last, time.Since(from))
	}
	return last
}

// attachWithCheck attaches a workload with a health check.
func (w world) attachWithCheck(h *lab.Host, name, network string, check map[string]any) {
	w.t.Helper()
	output, err := cluster.Daemon(h).Call(w.t.Context(), http.MethodPost, "/v1/attach", map[string]any{"name": name, "network": network, "health": check})
	w.t.Cleanup(func() { _, _ = w.Do(context.Background(), h, "detach", name) })
	if err != nil || strings.Contains(string(output), `"error"`) {
		w.t.Fatalf("%v: %s", err, output)
	}
}

// run runs a process in a workload until the test ends.
func (w world) run(h *lab.Host, workload string, args ...string) *lab.Process {
	w.t.Helper()
	p, err := h.Start(lab.Command{Args: in(workload, args)})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = p.Kill() })
	return p
}

// networkOnAllHosts creates a network with a workload on every host, and returns its name.
func (w world) networkOnAllHosts() string {
	w.t.Helper()
	net := w.network(w.Host(1), "--ipv6")
	for _, h := range w.Hosts() {
		w.attach(h, "at-"+h.Name(), net)
	}
	return net
}

// The results of HTTP and command health checks reach every host promptly.
func TestHealthPropagates(t *testing.T) {
	t.Parallel()
	w := common(t)
	net, h := w.networkOnAllHosts(), w.Host(4)
	file := filepath.Join(t.TempDir(), "well")
	w.attachWithCheck(h, "web", net, map[string]any{"kind": "http", "port": 80, "path": "/"})
	w.attachWithCheck(h, "job", net, map[string]any{"kind": "cmd", "command": "test -e " + file + " && ip -4 addr | grep -q eth0 || { echo it is away; exit 7; }"})
	begin := time.Now()
	w.awaitHealth(begin, net, "web", "starting: failed to connect to 10.")
	w.awaitHealth(begin, net, "job", "starting: exit status 7: it is away")
	web := w.run(h, "web", probe.Args("serve")...)
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	begin = time.Now()
	w.awaitHealth(begin, net, "web", "healthy")
	w.awaitHealth(begin, net, "job", "healthy")
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if got, err := health(h, net, "web"); err != nil || got != "healthy" {
		t.Errorf("after a restart, the health of web is %q: %v", got, err)
	}
	for range 2 {
		killed := time.Now()
		if err := web.Kill(); err != nil {
			t.Fatal(err)
		}
		t.Logf("all hosts saw the failure %s after the kill", w.awaitHealth(killed, net, "web", "unhealthy: "))
		var rows []cluster.Endpoint
		w.decode(w.Host(1), &rows, "endpoint", "inspect", "n4/web")
		if len(rows) != 1 || !strings.Contains(rows[0].Health, "connection refused") {
			t.Errorf("endpoint inspect returned %+v", rows)
		}
		web = w.run(h, "web", probe.Args("serve")...)
		w.awaitHealth(time.Now(), net, "web", "healthy")
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	w.awaitHealth(time.Now(), net, "job", "unhealthy: exit status 7: it is away")
}

// When a backend is detached, every host learns at once that it is leaving. Its connections keep
// working, and it is removed when the last one closes, even if the daemon is killed in the
// meantime.
func TestConnectionDraining(t *testing.T) {
	testenv.NeedTools(t, "iperf3")
	w := common(t)
	net, on, from := w.networkOnAllHosts(), w.Host(4), w.Host(5)
	for i, tc := range []struct {
		name   string
		flags  []string
		killed bool
		cut    bool // the connection ends with the workload
	}{
		{"default grace period", nil, false, false},
		{"the daemon is killed", nil, true, false},
		{"no grace period", []string{"--grace", "0"}, false, true},
	} {
		name := fmt.Sprint("web", i)
		e := w.attach(on, name, net, "--service", "shop")
		w.run(on, name, "iperf3", "-s", "-1")
		w.soon(testenv.Timeout, "iperf3 listens", func(ctx context.Context) error {
			return on.Run(ctx, in(name, []string{"sh", "-c", "ss -Hltn | grep -q :5201"})...)
		})
		seconds := "2"
		if tc.cut {
			seconds = "60" // longer than any grace period
		}
		flow := w.run(from, "at-n5", "iperf3", "-c", e.IPv4.Addr().String(), "-t", seconds, "-b", "1M")
		w.soon(testenv.Timeout, "iperf3 is connected", func(ctx context.Context) error {
			return on.Run(ctx, in(name, []string{"sh", "-c", "ss -Htn state established | grep -q :5201"})...)
		})
		begin := time.Now()
		detached := make(chan error, 1)
		go func() {
			_, err := w.Do(t.Context(), on, append([]string{"detach", name}, tc.flags...)...)
			detached <- err
		}()
		if tc.cut {
			if err := <-detached; err != nil {
				t.Errorf("%s: %v", tc.name, err)
			}
			select {
			case <-flow.Done():
				t.Errorf("%s: detach waited for the connection to end", tc.name)
			default:
			}
			_ = flow.Kill()
			continue
		}
		w.awaitHealth(begin, net, name, "leaving")
		if tc.killed {
			if err := on.KillDaemon(); err != nil {
				t.Fatal(err)
			}
			<-detached
			if err := on.StartDaemon(); err != nil {
				t.Fatal(err)
			}
		}
		if err := flow.Wait(t.Context()); err != nil {
			t.Errorf("%s: the connection broke after %s: %v", tc.name, time.Since(begin), err)
		}
		ended := time.Now()
		w.soon(testenv.Timeout, tc.name+": the endpoint is removed", func(context.Context) error {
			if e := w.endpoint(on, name); e.Name != "" {
				return fmt.Errorf("%+v", e)
			}
			return nil
		})
		t.Logf("%s: the endpoint was removed %s after its last connection closed", tc.name, time.Since(ended).Round(time.Millisecond))
		if !tc.killed {
			if err := <-detached; err != nil {
				t.Error(err)
			}
		}
	}
}

// A drained node keeps its endpoints but rejects new ones, even if its leases have free addresses.
func TestDrainedNodeRejectsAttach(t *testing.T) {
	t.Parallel()
	w := common(t)
	net, h := w.networkOnAllHosts(), w.Host(5)
	w.ok(w.Host(1), "node", "update", "--availability", "drain", "n5")
	w.t.Cleanup(func() {
		_, _ = w.Do(context.Background(), w.Host(1), "node", "update", "--availability", "active", "n5")
	})
	w.soon(testenv.Timeout, "the drained node rejects attaches", func(ctx context.Context) error {
		if _, err := w.Do(ctx, h, "attach", "new", "--network", net); err == nil {
			_, _ = w.Do(ctx, h, "detach", "new")
			return fmt.Errorf("attach succeeded")
		}
		return nil
	})
	w.refused(h, 1, []string{"n5", "drain", "--availability active"}, "attach", "new", "--network", net)
	w.reaches(w.Host(4), "at-n4", w.endpoint(h, "at-n5"))
	w.ok(w.Host(1), "node", "update", "--availability", "active", "n5")
	w.soon(testenv.Timeout, "the node accepts attaches again", func(ctx context.Context) error {
		_, err := w.Do(ctx, h, "attach", "new", "--network", net)
		return err
	})
	w.ok(h, "detach", "new")
}
