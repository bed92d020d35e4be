//go:build linux

package services

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// awaitBackends waits until a workload reaches exactly the wanted backends through a virtual IP,
// and returns how long after from that happened.
func awaitBackends(env harness.Env, h *lab.Host, workload string, to netip.Addr, from time.Time, want ...string) time.Duration {
	env.T.Helper()
	slices.Sort(want)
	for {
		start := time.Since(from)
		got := env.Greet(h, harness.InWorkload(workload), to, "-n", "20")
		if by := slices.Sorted(maps.Keys(got.By)); len(got.Errors) == 0 && slices.Equal(by, want) {
			return start
		}
		if time.Since(from) > testenv.Timeout {
			env.T.Fatalf("%s from %s on %s reaches %v, want %v: %v", to, workload, h.Name(), got.By, want, got.Errors)
		}
	}
}

// Virtual IPs balance TCP and UDP evenly across backends on all hosts, in both families, and
// preserve the client's address. They also work from the host, and from a backend to itself.
//
//heddle:tier core
func TestVirtualIPLoadBalancing(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b, c := env.Host(3), env.Host(4), env.Host(5)
	net := env.CreateNetwork(a, "--ipv6")
	client := env.Attach(a, "client", net)
	vips := env.CreateVIPService(a, net)
	if len(vips) != 2 {
		t.Fatalf("got virtual IPs %v, want two", vips)
	}
	for _, vip := range vips { // with no backends, connections are refused once the client's node knows the service
		err := cluster.Eventually(t.Context(), testenv.Timeout, func(context.Context) error {
			got := env.Greet(a, harness.InWorkload("client"), vip, "-n", "1")
			if len(got.Errors) != 1 || !strings.Contains(got.Errors[0], "refused") || got.Longest > 500*time.Millisecond {
				return fmt.Errorf("%s has no backends, want an immediate refusal: %+v", vip, got)
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
	env.StartBackend(a, "web1", net)
	env.StartBackend(b, "web2", net)
	env.Attach(c, "outside", net, "--host")
	awaitBackends(env, a, "client", vips[0], time.Now(), "web1", "web2")
	for i, vip := range vips {
		for _, proto := range []string{"tcp", "udp"} {
			got := env.Greet(a, harness.InWorkload("client"), vip, "-n", "200", "-proto", proto)
			if got.By["web1"] < 60 || got.By["web2"] < 60 || len(got.Errors) > 0 || got.From[harness.EndpointAddrs(client)[i].String()] != 200 {
				t.Errorf("%s over %s: %+v", vip, proto, got)
			}
			for _, from := range []struct {
				h    *lab.Host
				wrap func([]string) []string
			}{{b, harness.InWorkload("web2")}, {c, harness.OnHost}} {
				if got := env.Greet(from.h, from.wrap, vip, "-n", "40", "-proto", proto); len(got.By) != 2 || len(got.Errors) > 0 {
					t.Errorf("%s over %s from %s: %+v", vip, proto, from.h.Name(), got)
				}
			}
		}
	}
	for _, b := range env.InspectService(b, net+"/shop").Backends { // the counts are per node, and web2 was the only client on b
		if b.Connections < 40 || b.Connections > 120 {
			t.Errorf("%s had %d of 160 connections", b.Workload, b.Connections)
		}
	}
}

// A detached or killed backend gets no new connections. Clients see no errors while all backends
// are replaced one at a time.
func TestBackendReplacement(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b, c := env.Host(3), env.Host(4), env.Host(5)
	net := env.CreateNetwork(a, "--ipv6")
	env.Attach(a, "client", net)
	env.Attach(c, "first", net)
	vips := env.CreateVIPService(a, net, "--health", "tcp", "--health-interval", "100ms")
	env.StartBackend(a, "web1", net)
	env.StartBackend(b, "web2", net)
	awaitBackends(env, a, "client", vips[0], time.Now(), "web1", "web2")

	// A repeated source port would continue an earlier UDP flow, and a flow that moves loses the reply
	// that it is waiting for. TestDetachLosesNoDatagram covers such flows.
	var running []func(time.Duration) probe.GreetResult
	for i, flags := range [][]string{nil, nil, {"-proto", "udp", "-from", "1024"}} {
		running = append(running, env.StartGreeting(a, "client", vips[i%2], flags...))
	}
	for i, h := range []*lab.Host{c, b} { // start the new backend, then detach the old one
		name := fmt.Sprint("new", i)
		env.StartBackend(h, name, net)
		env.WaitFor(testenv.Timeout, name+" receives connections", func(ctx context.Context) error {
			got := env.Greet(a, harness.InWorkload("client"), vips[0], "-n", "20")
			if got.By[name] == 0 {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
		old := fmt.Sprint("web", i+1)
		at := map[string]*lab.Host{"web1": a, "web2": b}[old]
		env.Heddle(at, "detach", old)
	}
	for i, stop := range running {
		got := stop(0)
		if len(got.By) != 4 || len(got.Errors) > 0 {
			t.Errorf("client %d during the replacement: %+v", i, got)
		}
	}
	awaitBackends(env, a, "client", vips[1], time.Now(), "new0", "new1")

	third, p := env.StartBackend(b, "third", net)
	awaitBackends(env, a, "client", vips[0], time.Now(), "new0", "new1", "third")
	killed := time.Now()
	if err := p.Kill(); err != nil {
		t.Fatal(err)
	}
	took := awaitBackends(env, a, "client", vips[0], killed, "new0", "new1")
	t.Logf("the backend became inactive %s after it was killed (%s)", took.Round(time.Millisecond), third.Name)
	flow := env.StartGreeting(a, "client", vips[0], "-proto", "udp", "-keep", "-timeout", "50ms", "-until", "new1")
	env.Heddle(c, "detach", "new0")
	awaitBackends(env, a, "client", vips[0], time.Now(), "new1")
	if got := flow(time.Second); got.By["new1"] == 0 {
		t.Errorf("the UDP flow did not move to new1: %+v", got)
	}
}

// Backends on suspended nodes get no new connections unless no others remain. Then the last known
// backends are used, because they may still work, as they do here, where only the daemons are
// paused. Clients see no errors.
func TestBackendsOnSuspendedNodes(t *testing.T) {
	harness.Parallel(t) // mostly waits
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b, c := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	env.Attach(a, "client", "net")
	vips := env.CreateVIPService(a, "net")
	env.StartBackend(b, "web2", "net")
	env.StartBackend(c, "web3", "net")
	awaitBackends(env, a, "client", vips[0], time.Now(), "web2", "web3")
	stopClient := env.StartGreeting(a, "client", vips[1], "-every", "10ms")
	for _, step := range []struct {
		paused *lab.Host
		want   []string
	}{{b, []string{"web3"}}, {c, []string{"web2", "web3"}}} {
		if err := step.paused.PauseDaemon(); err != nil {
			t.Fatal(err)
		}
		defer step.paused.ContinueDaemon()
		env.AwaitNodeDead(a, step.paused.Name())
		awaitBackends(env, a, "client", vips[0], time.Now(), step.want...)
	}
	if err := c.ContinueDaemon(); err != nil {
		t.Fatal(err)
	}
	awaitBackends(env, a, "client", vips[0], time.Now(), "web3")
	if got := stopClient(0); len(got.By) != 2 || len(got.Errors) > 0 {
		t.Errorf("the background client got %+v", got)
	}
}

// Without a BPF file system, a host balances with NAT rules and doctor reports it. The host returns
// to socket-level balancing once the file system is mounted.
func TestServicesWithoutBPF(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(3), env.Host(4)
	net := env.CreateNetwork(a, "--ipv6")
	env.Attach(a, "client", net)
	vips := env.CreateVIPService(a, net)
	env.StartBackend(b, "web0", net)
	awaitBackends(env, a, "client", vips[0], time.Now(), "web0")
	want := []string{"web0"}
	for i, step := range []struct{ do, verdict, wantText string }{
		{"umount --lazy /sys/fs/bpf", "warning", "no BPF file system is mounted"},
		{"mount -t bpf bpf /sys/fs/bpf", "ok", "using socket-level load balancing"},
	} {
		env.Sh(a, step.do)
		name := fmt.Sprint("web", i+1)
		env.StartBackend(b, name, net) // heddle checks again on the next change
		want = append(want, name)
		awaitBackends(env, a, "client", vips[1], time.Now(), want...)
		env.AwaitFinding(a, "service addresses", step.verdict, step.wantText)
	}
}
