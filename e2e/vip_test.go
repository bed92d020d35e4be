//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// createVIPService creates a service that is removed when the test ends, and returns its virtual
// IPs. It forwards TCP and UDP port 80 to port 8080.
func (env testEnv) createVIPService(h *lab.Host, network string, flags ...string) (vips []netip.Addr) {
	env.t.Helper()
	env.heddle(h, append([]string{"service", "create", "shop", "--network", network, "--port", "80:8080", "--port", "80:8080/udp"}, flags...)...)
	env.t.Cleanup(func() { _, _ = env.Do(context.Background(), h, "service", "rm", network+"/shop") })
	return env.inspectService(h, network+"/shop").VIPs
}

// startBackend attaches a backend of the service that replies with its own name.
func (env testEnv) startBackend(h *lab.Host, name, network string) (cluster.Endpoint, *lab.Process) {
	env.t.Helper()
	e := env.attach(h, name, network, "--service", "shop")
	return e, env.startInWorkload(h, name, probe.Args("answer", "-name", name)...)
}

// greet runs the greet probe and returns its result.
func (env testEnv) greet(h *lab.Host, wrap func([]string) []string, to netip.Addr, flags ...string) (got probe.GreetResult) {
	env.t.Helper()
	out, err := h.Output(env.t.Context(), wrap(probe.Args("greet", append(flags, netip.AddrPortFrom(to, 80).String())...))...)
	if err == nil {
		err = json.Unmarshal([]byte(out), &got)
	}
	if err != nil {
		env.t.Fatalf("greet %s on %s: %v: %s", to, h.Name(), err, out)
	}
	return got
}

// startGreeting runs the greet probe in the background. The returned function waits up to timeout
// for it to exit, interrupts it otherwise, and returns its result.
func (env testEnv) startGreeting(h *lab.Host, workload string, to netip.Addr, flags ...string) func(timeout time.Duration) probe.GreetResult {
	env.t.Helper()
	done := make(chan error, 1)
	args := append([]string{"-n", "0", "-every", "2ms"}, flags...)
	out, err := os.Create(filepath.Join(env.t.TempDir(), "asked"))
	if err != nil {
		env.t.Fatal(err)
	}
	p, err := h.Start(lab.Command{Args: inNetns(workload, probe.Args("greet", append(args, netip.AddrPortFrom(to, 80).String())...)), Stdout: out})
	if err != nil {
		env.t.Fatal(err)
	}
	go func() { done <- p.Wait(context.Background()) }()
	return func(timeout time.Duration) (got probe.GreetResult) {
		env.t.Helper()
		var err error
		select {
		case err = <-done:
		case <-time.After(timeout):
			_ = p.Signal(2)
			err = <-done
		}
		b, rerr := os.ReadFile(out.Name())
		if err := errors.Join(err, rerr, json.Unmarshal(b, &got)); err != nil {
			env.t.Fatalf("%v: %s", err, b)
		}
		return got
	}
}

// onHost runs a command in the host's own namespace.
func onHost(args []string) []string { return args }

func inWorkload(workload string) func([]string) []string {
	return func(args []string) []string { return inNetns(workload, args) }
}

// awaitBackends waits until a workload reaches exactly the wanted backends through a virtual IP,
// and returns how long after from that happened.
func (env testEnv) awaitBackends(h *lab.Host, workload string, to netip.Addr, from time.Time, want ...string) time.Duration {
	env.t.Helper()
	slices.Sort(want)
	for {
		start := time.Since(from)
		got := env.greet(h, inWorkload(workload), to, "-n", "20")
		if by := slices.Sorted(maps.Keys(got.By)); len(got.Errors) == 0 && slices.Equal(by, want) {
			return start
		}
		if time.Since(from) > testenv.Timeout {
			env.t.Fatalf("%s from %s on %s reaches %v, want %v: %v", to, workload, h.Name(), got.By, want, got.Errors)
		}
	}
}

// Virtual IPs balance TCP and UDP evenly across backends on all hosts, in both families, and
// preserve the client's address. They also work from the host, and from a backend to itself.
func TestVirtualIPLoadBalancing(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	a, b, c := env.Host(3), env.Host(4), env.Host(5)
	net := env.createNetwork(a, "--ipv6")
	client := env.attach(a, "client", net)
	vips := env.createVIPService(a, net)
	if len(vips) != 2 {
		t.Fatalf("got virtual IPs %v, want two", vips)
	}
	for _, vip := range vips { // with no backends, connections are refused once the client's node knows the service
		err := cluster.Eventually(t.Context(), testenv.Timeout, func(context.Context) error {
			got := env.greet(a, inWorkload("client"), vip, "-n", "1")
			if len(got.Errors) != 1 || !strings.Contains(got.Errors[0], "refused") || got.Longest > 500*time.Millisecond {
				return fmt.Errorf("%s has no backends, want an immediate refusal: %+v", vip, got)
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
	env.startBackend(a, "web1", net)
	env.startBackend(b, "web2", net)
	env.attach(c, "outside", net, "--host")
	env.awaitBackends(a, "client", vips[0], time.Now(), "web1", "web2")
	for i, vip := range vips {
		for _, proto := range []string{"tcp", "udp"} {
			got := env.greet(a, inWorkload("client"), vip, "-n", "200", "-proto", proto)
			if got.By["web1"] < 60 || got.By["web2"] < 60 || len(got.Errors) > 0 || got.From[endpointAddrs(client)[i].String()] != 200 {
				t.Errorf("%s over %s: %+v", vip, proto, got)
			}
			for _, from := range []struct {
				h    *lab.Host
				wrap func([]string) []string
			}{{b, inWorkload("web2")}, {c, onHost}} {
				if got := env.greet(from.h, from.wrap, vip, "-n", "40", "-proto", proto); len(got.By) != 2 || len(got.Errors) > 0 {
					t.Errorf("%s over %s from %s: %+v", vip, proto, from.h.Name(), got)
				}
			}
		}
	}
	for _, b := range env.inspectService(b, net+"/shop").Backends { // the counts are per node, and web2 was the only client on b
		if b.Connections < 40 || b.Connections > 120 {
			t.Errorf("%s had %d of 160 connections", b.Workload, b.Connections)
		}
	}
}

// A detached or killed backend gets no new connections. Clients see no errors while all backends
// are replaced one at a time.
func TestBackendReplacement(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	a, b, c := env.Host(3), env.Host(4), env.Host(5)
	net := env.createNetwork(a, "--ipv6")
	env.attach(a, "client", net)
	env.attach(c, "first", net)
	vips := env.createVIPService(a, net, "--health", "tcp", "--health-interval", "100ms")
	env.startBackend(a, "web1", net)
	env.startBackend(b, "web2", net)
	env.awaitBackends(a, "client", vips[0], time.Now(), "web1", "web2")

	// A repeated source port would continue an earlier UDP flow, and a flow that moves loses the reply
	// that it is waiting for. TestDetachLosesNoDatagram covers such flows.
	var running []func(time.Duration) probe.GreetResult
	for i, flags := range [][]string{nil, nil, {"-proto", "udp", "-from", "1024"}} {
		running = append(running, env.startGreeting(a, "client", vips[i%2], flags...))
	}
	for i, h := range []*lab.Host{c, b} { // start the new backend, then detach the old one
		name := fmt.Sprint("new", i)
		env.startBackend(h, name, net)
		env.waitFor(testenv.Timeout, name+" receives connections", func(ctx context.Context) error {
			got := env.greet(a, inWorkload("client"), vips[0], "-n", "20")
			if got.By[name] == 0 {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
		old := fmt.Sprint("web", i+1)
		at := map[string]*lab.Host{"web1": a, "web2": b}[old]
		env.heddle(at, "detach", old)
	}
	for i, stop := range running {
		got := stop(0)
		if len(got.By) != 4 || len(got.Errors) > 0 {
			t.Errorf("client %d during the replacement: %+v", i, got)
		}
	}
	env.awaitBackends(a, "client", vips[1], time.Now(), "new0", "new1")

	third, p := env.startBackend(b, "third", net)
	env.awaitBackends(a, "client", vips[0], time.Now(), "new0", "new1", "third")
	killed := time.Now()
	if err := p.Kill(); err != nil {
		t.Fatal(err)
	}
	took := env.awaitBackends(a, "client", vips[0], killed, "new0", "new1")
	t.Logf("the backend became inactive %s after it was killed (%s)", took.Round(time.Millisecond), third.Name)
	flow := env.startGreeting(a, "client", vips[0], "-proto", "udp", "-keep", "-timeout", "50ms", "-until", "new1")
	env.heddle(c, "detach", "new0")
	env.awaitBackends(a, "client", vips[0], time.Now(), "new1")
	if got := flow(time.Second); got.By["new1"] == 0 {
		t.Errorf("the UDP flow did not move to new1: %+v", got)
	}
}

// Backends on suspended nodes get no new connections unless no others remain. Then the last known
// backends are used, because they may still work, as they do here, where only the daemons are
// paused. Clients see no errors.
func TestBackendsOnSuspendedNodes(t *testing.T) {
	t.Parallel() // mostly waits
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b, c := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(a, "network", "create", "net", "--ipv6")
	env.attach(a, "client", "net")
	vips := env.createVIPService(a, "net")
	env.startBackend(b, "web2", "net")
	env.startBackend(c, "web3", "net")
	env.awaitBackends(a, "client", vips[0], time.Now(), "web2", "web3")
	stopClient := env.startGreeting(a, "client", vips[1], "-every", "10ms")
	for _, step := range []struct {
		paused *lab.Host
		want   []string
	}{{b, []string{"web3"}}, {c, []string{"web2", "web3"}}} {
		if err := step.paused.PauseDaemon(); err != nil {
			t.Fatal(err)
		}
		defer step.paused.ContinueDaemon()
		env.awaitNodeDead(a, step.paused.Name())
		env.awaitBackends(a, "client", vips[0], time.Now(), step.want...)
	}
	if err := c.ContinueDaemon(); err != nil {
		t.Fatal(err)
	}
	env.awaitBackends(a, "client", vips[0], time.Now(), "web3")
	if got := stopClient(0); len(got.By) != 2 || len(got.Errors) > 0 {
		t.Errorf("the background client got %+v", got)
	}
}

// Without a BPF file system, a host balances with NAT rules and doctor reports it. The host returns
// to socket-level balancing once the file system is mounted.
func TestServicesWithoutBPF(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	a, b := env.Host(3), env.Host(4)
	net := env.createNetwork(a, "--ipv6")
	env.attach(a, "client", net)
	vips := env.createVIPService(a, net)
	env.startBackend(b, "web0", net)
	env.awaitBackends(a, "client", vips[0], time.Now(), "web0")
	want := []string{"web0"}
	for i, step := range []struct{ do, verdict, wantText string }{
		{"umount /sys/fs/bpf", "warning", "no BPF file system is mounted"},
		{"mount -t bpf bpf /sys/fs/bpf", "ok", "using socket-level load balancing"},
	} {
		env.sh(a, step.do)
		name := fmt.Sprint("web", i+1)
		env.startBackend(b, name, net) // heddle checks again on the next change
		want = append(want, name)
		env.awaitBackends(a, "client", vips[1], time.Now(), want...)
		env.awaitFinding(a, "service addresses", step.verdict, step.wantText)
	}
}
