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

// cachedHealth returns a workload's health according to h's cached state.
func cachedHealth(h *lab.Host, network, workload string) (string, error) {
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
func (env testEnv) awaitHealth(from time.Time, network, workload, state string) time.Duration {
	env.t.Helper()
	var last time.Duration
	for _, h := range env.Hosts() {
		for {
			got, err := cachedHealth(h, network, workload)
			if err == nil && strings.HasPrefix(got, state) {
				break
			}
			if time.Since(from) > testenv.Timeout {
				env.t.Fatalf("%s reports %s as %q, want %q: %v", h.Name(), workload, got, state, err)
			}
			time.Sleep(time.Millisecond)
		}
		last = max(last, time.Since(from))
	}
	return last
}

// attachWithCheck attaches a workload with a health check.
func (env testEnv) attachWithCheck(h *lab.Host, name, network string, check map[string]any) {
	env.t.Helper()
	output, err := cluster.Daemon(h).Call(env.t.Context(), http.MethodPost, "/v1/attach", map[string]any{"name": name, "network": network, "health": check})
	env.t.Cleanup(func() { _, _ = env.Do(context.Background(), h, "detach", name) })
	if err != nil || strings.Contains(string(output), `"error"`) {
		env.t.Fatalf("%v: %s", err, output)
	}
}

// startInWorkload runs a process in a workload until the test ends.
func (env testEnv) startInWorkload(h *lab.Host, workload string, args ...string) *lab.Process {
	env.t.Helper()
	p, err := h.Start(lab.Command{Args: inNetns(workload, args)})
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { _ = p.Kill() })
	return p
}

// networkOnAllHosts creates a network with a workload on every host, and returns its name.
func (env testEnv) networkOnAllHosts() string {
	env.t.Helper()
	net := env.createNetwork(env.Host(1), "--ipv6")
	for _, h := range env.Hosts() {
		env.attach(h, "at-"+h.Name(), net)
	}
	return net
}

// The results of HTTP and command health checks reach every host promptly.
func TestHealthPropagates(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	net, h := env.networkOnAllHosts(), env.Host(4)
	file := filepath.Join(t.TempDir(), "well")
	env.attachWithCheck(h, "web", net, map[string]any{"kind": "http", "port": 80, "path": "/"})
	env.attachWithCheck(h, "job", net, map[string]any{"kind": "cmd", "command": "test -e " + file + " && ip -4 addr | grep -q eth0 || { echo it is away; exit 7; }"})
	start := time.Now()
	env.awaitHealth(start, net, "web", "starting: failed to connect to 10.")
	env.awaitHealth(start, net, "job", "starting: exit status 7: it is away")
	web := env.startInWorkload(h, "web", probe.Args("serve")...)
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	start = time.Now()
	env.awaitHealth(start, net, "web", "healthy")
	env.awaitHealth(start, net, "job", "healthy")
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if got, err := cachedHealth(h, net, "web"); err != nil || got != "healthy" {
		t.Errorf("after a restart, the health of web is %q: %v", got, err)
	}
	for range 2 {
		killed := time.Now()
		if err := web.Kill(); err != nil {
			t.Fatal(err)
		}
		t.Logf("all hosts saw the failure %s after the kill", env.awaitHealth(killed, net, "web", "unhealthy: "))
		var rows []cluster.Endpoint
		env.heddleJSON(env.Host(1), &rows, "endpoint", "inspect", "n4/web")
		if len(rows) != 1 || !strings.Contains(rows[0].Health, "connection refused") {
			t.Errorf("endpoint inspect returned %+v", rows)
		}
		web = env.startInWorkload(h, "web", probe.Args("serve")...)
		env.awaitHealth(time.Now(), net, "web", "healthy")
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	env.awaitHealth(time.Now(), net, "job", "unhealthy: exit status 7: it is away")
}

// When a backend is detached, every host learns at once that it is leaving. Its connections keep
// working, and it is removed when the last one closes, even if the daemon is killed in the
// meantime.
func TestConnectionDraining(t *testing.T) {
	testenv.NeedTools(t, "iperf3")
	env := sharedCluster(t)
	net, on, from := env.networkOnAllHosts(), env.Host(4), env.Host(5)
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
		e := env.attach(on, name, net, "--service", "shop")
		env.startInWorkload(on, name, "iperf3", "-s", "-1")
		env.waitFor(testenv.Timeout, "iperf3 listens", func(ctx context.Context) error {
			return on.Run(ctx, inNetns(name, []string{"sh", "-c", "ss -Hltn | grep -q :5201"})...)
		})
		seconds := "2"
		if tc.cut {
			seconds = "60" // longer than any grace period
		}
		flow := env.startInWorkload(from, "at-n5", "iperf3", "-c", e.IPv4.Addr().String(), "-t", seconds, "-b", "1M")
		env.waitFor(testenv.Timeout, "iperf3 is connected", func(ctx context.Context) error {
			return on.Run(ctx, inNetns(name, []string{"sh", "-c", "ss -Htn state established | grep -q :5201"})...)
		})
		start := time.Now()
		detached := make(chan error, 1)
		go func() {
			_, err := env.Do(t.Context(), on, append([]string{"detach", name}, tc.flags...)...)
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
		env.awaitHealth(start, net, name, "leaving")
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
			t.Errorf("%s: the connection broke after %s: %v", tc.name, time.Since(start), err)
		}
		ended := time.Now()
		env.waitFor(testenv.Timeout, tc.name+": the endpoint is removed", func(context.Context) error {
			if e := env.endpoint(on, name); e.Name != "" {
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
	env := sharedCluster(t)
	net, h := env.networkOnAllHosts(), env.Host(5)
	env.heddle(env.Host(1), "node", "update", "--availability", "drain", "n5")
	env.t.Cleanup(func() {
		_, _ = env.Do(context.Background(), env.Host(1), "node", "update", "--availability", "active", "n5")
	})
	env.waitFor(testenv.Timeout, "the drained node rejects attaches", func(ctx context.Context) error {
		if _, err := env.Do(ctx, h, "attach", "new", "--network", net); err == nil {
			_, _ = env.Do(ctx, h, "detach", "new")
			return fmt.Errorf("attach succeeded")
		}
		return nil
	})
	env.heddleFails(h, 1, []string{"n5", "drain", "--availability active"}, "attach", "new", "--network", net)
	env.checkReachable(env.Host(4), "at-n4", env.endpoint(h, "at-n5"))
	env.heddle(env.Host(1), "node", "update", "--availability", "active", "n5")
	env.waitFor(testenv.Timeout, "the node accepts attaches again", func(ctx context.Context) error {
		_, err := env.Do(ctx, h, "attach", "new", "--network", net)
		return err
	})
	env.heddle(h, "detach", "new")
}

func TestNodeJoinsDrained(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Spare: 1})
	m, h := env.Host(1), env.Host(2)
	env.heddle(m, "network", "create", "blue")
	token := env.heddle(m, "token", "create", "worker", "-q")

	env.heddle(h, "join", m.Addr().String(), "--token", token, "--availability", "drain")
	env.heddleFails(h, 1, []string{"n2", "drain"}, "attach", "new", "--network", "blue")
}
