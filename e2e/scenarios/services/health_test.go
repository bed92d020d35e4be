//go:build linux

package services

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// networkOnAllHosts creates a network with a workload on every host, and returns its name.
func networkOnAllHosts(env harness.Env) string {
	env.T.Helper()
	net := env.CreateNetwork(env.Host(1), "--ipv6")
	for _, h := range env.Hosts() {
		env.Attach(h, "at-"+h.Name(), net)
	}
	return net
}

// The results of HTTP and command health checks reach every host promptly.
//
//heddle:tier core
func TestHealthPropagates(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	net, h := networkOnAllHosts(env), env.Host(4)
	file := filepath.Join(t.TempDir(), "well")
	env.AttachWithCheck(h, "web", net, map[string]any{"kind": "http", "port": 80, "path": "/"})
	env.AttachWithCheck(h, "job", net, map[string]any{"kind": "cmd", "command": "test -e " + file + " && ip -4 addr | grep -q eth0 || { echo it is away; exit 7; }"})
	start := time.Now()
	env.AwaitHealth(start, net, "web", "starting: failed to connect to 10.")
	env.AwaitHealth(start, net, "job", "starting: exit status 7: it is away")
	web := env.StartInWorkload(h, "web", probe.Args("serve")...)
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	start = time.Now()
	env.AwaitHealth(start, net, "web", "healthy")
	env.AwaitHealth(start, net, "job", "healthy")
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if got, err := harness.CachedHealth(h, net, "web"); err != nil || got != "healthy" {
		t.Errorf("after a restart, the health of web is %q: %v", got, err)
	}
	for range 2 {
		killed := time.Now()
		if err := web.Kill(); err != nil {
			t.Fatal(err)
		}
		t.Logf("all hosts saw the failure %s after the kill", env.AwaitHealth(killed, net, "web", "unhealthy: "))
		var rows []cluster.Endpoint
		env.HeddleJSON(env.Host(1), &rows, "endpoint", "inspect", "n4/web")
		if len(rows) != 1 || !strings.Contains(rows[0].Health, "connection refused") {
			t.Errorf("endpoint inspect returned %+v", rows)
		}
		web = env.StartInWorkload(h, "web", probe.Args("serve")...)
		env.AwaitHealth(time.Now(), net, "web", "healthy")
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	env.AwaitHealth(time.Now(), net, "job", "unhealthy: exit status 7: it is away")
}

// When a backend is detached, every host learns at once that it is leaving. Its connections keep
// working, and it is removed when the last one closes, even if the daemon is killed in the
// meantime.
func TestConnectionDraining(t *testing.T) {
	testenv.NeedTools(t, "iperf3")
	env := harness.SharedCluster(t)
	net, on, from := networkOnAllHosts(env), env.Host(4), env.Host(5)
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
		e := env.Attach(on, name, net, "--service", "shop")
		env.StartInWorkload(on, name, "iperf3", "-s", "-1")
		env.WaitFor(testenv.Timeout, "iperf3 listens", func(ctx context.Context) error {
			return on.Run(ctx, harness.InNetns(name, []string{"sh", "-c", "ss -Hltn | grep -q :5201"})...)
		})
		seconds := "2"
		if tc.cut {
			seconds = "60" // longer than any grace period
		}
		flow := env.StartInWorkload(from, "at-n5", "iperf3", "-c", e.IPv4.Addr().String(), "-t", seconds, "-b", "1M")
		env.WaitFor(testenv.Timeout, "iperf3 is connected", func(ctx context.Context) error {
			return on.Run(ctx, harness.InNetns(name, []string{"sh", "-c", "ss -Htn state established | grep -q :5201"})...)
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
		env.AwaitHealth(start, net, name, "leaving")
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
		env.WaitFor(testenv.Timeout, tc.name+": the endpoint is removed", func(context.Context) error {
			if e := env.Endpoint(on, name); e.Name != "" {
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
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	net, h := networkOnAllHosts(env), env.Host(5)
	env.Heddle(env.Host(1), "node", "update", "--availability", "drain", "n5")
	env.T.Cleanup(func() {
		_, _ = env.Do(context.Background(), env.Host(1), "node", "update", "--availability", "active", "n5")
	})
	env.WaitFor(testenv.Timeout, "the drained node rejects attaches", func(ctx context.Context) error {
		if _, err := env.Do(ctx, h, "attach", "new", "--network", net); err == nil {
			_, _ = env.Do(ctx, h, "detach", "new")
			return fmt.Errorf("attach succeeded")
		}
		return nil
	})
	env.HeddleFails(h, 1, []string{"n5", "drain", "--availability active"}, "attach", "new", "--network", net)
	env.CheckReachable(env.Host(4), "at-n4", env.Endpoint(h, "at-n5"))
	env.Heddle(env.Host(1), "node", "update", "--availability", "active", "n5")
	env.WaitFor(testenv.Timeout, "the node accepts attaches again", func(ctx context.Context) error {
		_, err := env.Do(ctx, h, "attach", "new", "--network", net)
		return err
	})
	env.Heddle(h, "detach", "new")
}

func TestNodeJoinsDrained(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1})
	m, h := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "blue")
	token := env.Heddle(m, "token", "create", "worker", "-q")

	env.Heddle(h, "join", m.Addr().String(), "--token", token, "--availability", "drain")
	env.HeddleFails(h, 1, []string{"n2", "drain"}, "attach", "new", "--network", "blue")
}
