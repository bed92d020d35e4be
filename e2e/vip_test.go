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

// vip creates a service that is removed when the test ends, and returns its virtual IPs. It
// forwards TCP and UDP port 80 to port 8080.
func (w world) vip(h *lab.Host, network string, flags ...string) (vips []netip.Addr) {
	w.t.Helper()
	w.ok(h, append([]string{"service", "create", "shop", "--network", network, "--port", "80:8080", "--port", "80:8080/udp"}, flags...)...)
	w.t.Cleanup(func() { _, _ = w.Do(context.Background(), h, "service", "rm", network+"/shop") })
	return w.service(h, network+"/shop").VIPs
}

// backend attaches a backend of the service that replies with its own name.
func (w world) backend(h *lab.Host, name, network string) (cluster.Endpoint, *lab.Process) {
	w.t.Helper()
	e := w.attach(h, name, network, "--service", "shop")
	return e, w.run(h, name, probe.Args("answer", "-name", name)...)
}

// greets runs the greet probe and returns its result.
func (w world) greets(h *lab.Host, in func([]string) []string, to netip.Addr, flags ...string) (got probe.Greeted) {
	w.t.Helper()
	out, err := h.Output(w.t.Context(), in(probe.Args("greet", append(flags, netip.AddrPortFrom(to, 80).String())...))...)
	if err == nil {
		err = json.Unmarshal([]byte(out), &got)
	}
	if err != nil {
		w.t.Fatalf("greet %s on %s: %v: %s", to, h.Name(), err, out)
	}
	return got
}

// startGreeting runs the greet probe in the background. The returned function waits up to patience
// for it to exit, interrupts it otherwise, and returns its result.
func (w world) startGreeting(h *lab.Host, workload string, to netip.Addr, flags ...string) func(patience time.Duration) probe.Greeted {
	w.t.Helper()
	done := make(chan error, 1)
	args := append([]string{"-n", "0", "-every", "2ms"}, flags...)
	out, err := os.Create(filepath.Join(w.t.TempDir(), "asked"))
	if err != nil {
		w.t.Fatal(err)
	}
	p, err := h.Start(lab.Command{Args: in(workload, probe.Args("greet", append(args, netip.AddrPortFrom(to, 80).String())...)), Stdout: out})
	if err != nil {
		w.t.Fatal(err)
	}
	go func() { done <- p.Wait(context.Background()) }()
	return func(patience time.Duration) (got probe.Greeted) {
		w.t.Helper()
		var err error
		select {
		case err = <-done:
		case <-time.After(patience):
			_ = p.Signal(2)
			err = <-done
		}
		b, rerr := os.ReadFile(out.Name())
		if err := errors.Join(err, rerr, json.Unmarshal(b, &got)); err != nil {
			w.t.Fatalf("%v: %s", err, b)
		}
		return got
	}
}

// onHost runs a command in the host's own namespace.
func onHost(args []string) []string { return args }

func inside(workload string) func([]string) []string {
	return func(args []string) []string { return in(workload, args) }
}

// awaitBackends waits until a workload reaches exactly the wanted backends through a virtual IP,
// and returns how long after from that happened.
func (w world) awaitBackends(h *lab.Host, workload string, to netip.Addr, from time.Time, want ...string) time.Duration {
	w.t.Helper()
	slices.Sort(want)
	for {
		begin := time.Since(from)
		got := w.greets(h, inside(workload), to, "-n", "20")
		if by := slices.Sorted(maps.Keys(got.By)); len(got.Errors) == 0 && slices.Equal(by, want) {
			return begin
		}
		if time.Since(from) > testenv.Timeout {
			w.t.Fatalf("%s from %s on %s reaches %v, want %v: %v", to, workload, h.Name(), got.By, want, got.Errors)
		}
	}
}

// Virtual IPs balance TCP and UDP evenly across backends on all hosts, in both families, and
// preserve the client's address. They also work from the host, and from a backend to itself.
func TestServiceAddresses(t *testing.T) {
	t.Parallel()
	w := common(t)
	a, b, c := w.Host(3), w.Host(4), w.Host(5)
	net := w.network(a, "--ipv6")
	client := w.attach(a, "client", net)
	vips := w.vip(a, net)
	if len(vips) != 2 {
		t.Fatalf("got virtual IPs %v, want two", vips)
	}
	for _, vip := range vips { // with no backends, connections are refused once the client's node knows the service
		err := cluster.Eventually(t.Context(), testenv.Timeout, func(context.Context) error {
			got := w.greets(a, inside("client"), vip, "-n", "1")
			if len(got.Errors) != 1 || !strings.Contains(got.Errors[0], "refused") || got.Longest > 500*time.Millisecond {
				return fmt.Errorf("%s has no backends, want an immediate refusal: %+v", vip, got)
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
	w.backend(a, "web1", net)
	w.backend(b, "web2", net)
	w.attach(c, "outside", net, "--host")
	w.awaitBackends(a, "client", vips[0], time.Now(), "web1", "web2")
	for i, vip := range vips {
		for _, proto := range []string{"tcp", "udp"} {
			got := w.greets(a, inside("client"), vip, "-n", "200", "-proto", proto)
			if got.By["web1"] < 60 || got.By["web2"] < 60 || len(got.Errors) > 0 || got.From[addrs(client)[i].String()] != 200 {
				t.Errorf("%s over %s: %+v", vip, proto, got)
			}
			for _, from := range []struct {
				h  *lab.Host
				in func([]string) []string
			}{{b, inside("web2")}, {c, onHost}} {
				if got := w.greets(from.h, from.in, vip, "-n", "40", "-proto", proto); len(got.By) != 2 || len(got.Errors) > 0 {
					t.Errorf("%s over %s from %s: %+v", vip, proto, from.h.Name(), got)
				}
			}
		}
	}
	for _, b := range w.service(b, net+"/shop").Backends { // the counts are per node, and web2 was the only client on b
		if b.Connections < 40 || b.Connections > 120 {
			t.Errorf("%s had %d of 160 connections", b.Workload, b.Connections)
		}
	}
}

// A detached or killed backend gets no new connections. Clients see no errors while all backends
// are replaced one at a time.
func TestBackendReplacement(t *testing.T) {
	t.Parallel()
	w := common(t)
	a, b, c := w.Host(3), w.Host(4), w.Host(5)
	net := w.network(a, "--ipv6")
	w.attach(a, "client", net)
	w.attach(c, "first", net)
	vips := w.vip(a, net, "--health", "tcp", "--health-interval", "100ms")
	w.backend(a, "web1", net)
	w.backend(b, "web2", net)
	w.awaitBackends(a, "client", vips[0], time.Now(), "web1", "web2")

	var running []func(time.Duration) probe.Greeted
	for i, flags := range [][]string{nil, nil, {"-proto", "udp"}} {
		running = append(running, w.startGreeting(a, "client", vips[i%2], flags...))
	}
	for i, h := range []*lab.Host{c, b} { // start the new backend, then detach the old one
		name := fmt.Sprint("new", i)
		w.backend(h, name, net)
		w.soon(testenv.Timeout, name+" is used", func(ctx context.Context) error {
			got := w.greets(a, inside("client"), vips[0], "-n", "20")
			if got.By[name] == 0 {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
		old := fmt.Sprint("web", i+1)
		at := map[string]*lab.Host{"web1": a, "web2": b}[old]
		w.ok(at, "detach", old)
	}
	for i, stop := range running {
		got := stop(0)
		if len(got.By) != 4 || len(got.Errors) > 0 {
			t.Errorf("client %d during the replacement: %+v", i, got)
		}
	}
	w.awaitBackends(a, "client", vips[1], time.Now(), "new0", "new1")

	third, p := w.backend(b, "third", net)
	w.awaitBackends(a, "client", vips[0], time.Now(), "new0", "new1", "third")
	killed := time.Now()
	if err := p.Kill(); err != nil {
		t.Fatal(err)
	}
	took := w.awaitBackends(a, "client", vips[0], killed, "new0", "new1")
	t.Logf("out of rotation %s after it was killed (%s)", took.Round(time.Millisecond), third.Name)
	flow := w.startGreeting(a, "client", vips[0], "-proto", "udp", "-keep", "-timeout", "50ms", "-until", "new1")
	w.ok(c, "detach", "new0")
	w.awaitBackends(a, "client", vips[0], time.Now(), "new1")
	if got := flow(time.Second); got.By["new1"] == 0 {
		t.Errorf("the UDP flow did not move to new1: %+v", got)
	}
}

// Backends on suspended nodes get no new connections unless no others remain. Then the last known
// backends are used, because they may still work, as they do here, where only the daemons are
// paused. Clients see no errors.
func TestBackendsOnSuspendedNodes(t *testing.T) {
	t.Parallel() // mostly waits
	w := start(t, cluster.Config{Managers: 1, Workers: 2})
	a, b, c := w.Host(1), w.Host(2), w.Host(3)
	w.ok(a, "network", "create", "net", "--ipv6")
	w.attach(a, "client", "net")
	vips := w.vip(a, "net")
	w.backend(b, "web2", "net")
	w.backend(c, "web3", "net")
	w.awaitBackends(a, "client", vips[0], time.Now(), "web2", "web3")
	asking := w.startGreeting(a, "client", vips[1], "-every", "10ms")
	for _, step := range []struct {
		stops *lab.Host
		want  []string
	}{{b, []string{"web3"}}, {c, []string{"web2", "web3"}}} {
		if err := step.stops.PauseDaemon(); err != nil {
			t.Fatal(err)
		}
		defer step.stops.ContinueDaemon()
		w.mourns(a, step.stops.Name())
		w.awaitBackends(a, "client", vips[0], time.Now(), step.want...)
	}
	if err := c.ContinueDaemon(); err != nil {
		t.Fatal(err)
	}
	w.awaitBackends(a, "client", vips[0], time.Now(), "web3")
	if got := asking(0); len(got.By) != 2 || len(got.Errors) > 0 {
		t.Errorf("the background client got %+v", got)
	}
}

// Without a BPF file system, a host balances with NAT rules and doctor reports it. The host returns
// to socket-level balancing once the file system is mounted.
func TestServicesWithoutBPF(t *testing.T) {
	t.Parallel()
	w := common(t)
	a, b := w.Host(3), w.Host(4)
	net := w.network(a, "--ipv6")
	w.attach(a, "client", net)
	vips := w.vip(a, net)
	w.backend(b, "web0", net)
	w.awaitBackends(a, "client", vips[0], time.Now(), "web0")
	want := []string{"web0"}
	for i, step := range []struct{ do, verdict, says string }{
		{"umount /sys/fs/bpf", "warning", "no BPF file system is mounted"},
		{"mount -t bpf bpf /sys/fs/bpf", "ok", "using socket-level load balancing"},
	} {
		w.sh(a, step.do)
		name := fmt.Sprint("web", i+1)
		w.backend(b, name, net) // heddle checks again on the next change
		want = append(want, name)
		w.awaitBackends(a, "client", vips[1], time.Now(), want...)
		w.finds(a, "service addresses", step.verdict, step.says)
	}
}
