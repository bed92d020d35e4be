//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
	"github.com/heddle-net/heddle/internal/testenv"
)

// networkKind describes a plain or encrypted overlay network.
type networkKind struct {
	name                 string
	flags                []string // for network create
	overhead4, overhead6 int      // encapsulation overhead in bytes on an IPv4 and an IPv6 underlay
	rate                 string   // TCP rate that it sustains alongside other tests, even with userspace WireGuard

	// pingInterval is the ping interval. The kernel stops replying while its ICMP socket buffer,
	// about 60 to 160 replies, is in flight on the host (counted as IcmpOutErrors), and userspace
	// WireGuard may wait 250 ms for a CPU.
	pingInterval time.Duration
}

var networkKinds = []networkKind{
	{"plain", nil, 50, 70, "100M", time.Millisecond},
	{"encrypted", []string{"--encrypted"}, 130, 150, "20M", 10 * time.Millisecond},
}

// A daemon that is killed and restarted adopts the existing kernel state. No packet is lost, and
// the kernel monitors report no change.
func TestRestartsAreNotNoticed(t *testing.T) {
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 3})
	m, a, b, c := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	for _, k := range networkKinds {
		env.heddle(m, append([]string{"network", "create", k.name, "--ipv6"}, k.flags...)...)
		for _, h := range []*lab.Host{a, b, c} {
			env.attach(h, k.name, k.name)
		}
	}
	for _, h := range []*lab.Host{a, b} {
		env.waitFor(testenv.Timeout, "duplicate address detection has finished", func(ctx context.Context) error {
			return h.Run(ctx, "sh", "-c", "! ip -6 addr show tentative | grep .")
		})
	}
	restarts, downtime := 10, 3*time.Second
	if *rounds > 1 { // make soak
		restarts, downtime = 5**rounds, 10*time.Minute
	}
	restart := func(n int) {
		t.Helper()
		for range n {
			for _, h := range []*lab.Host{a, b} {
				env.restartDaemon(h)
			}
		}
	}
	for _, tc := range []struct {
		name string
		do   func(env testEnv) (expected []string) // returns substrings that mark monitor lines as expected
	}{
		{"killed and restarted", func(testEnv) []string { restart(restarts); return nil }},
		{"during endpoint churn", func(env testEnv) []string {
			stop := env.churnEndpoint(c, networkKinds[0].name)
			restart(max(3, restarts/5))
			return stop()
		}},
		{"long downtime", func(env testEnv) []string {
			if err := b.KillDaemon(); err != nil {
				env.t.Fatal(err)
			}
			<-time.After(downtime) // how long the daemon stays down
			if err := b.StartDaemon(); err != nil {
				env.t.Fatal(err)
			}
			env.awaitRecovered(b)
			return nil
		}},
		{"without managers", func(env testEnv) []string {
			if err := m.KillDaemon(); err != nil {
				env.t.Fatal(err)
			}
			restart(max(3, restarts/5))
			if err := m.StartDaemon(); err != nil {
				env.t.Fatal(err)
			}
			return nil
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			env := env
			env.t = t
			before := env.links(a) + env.links(b)
			var stops []func()
			for _, k := range networkKinds {
				e := env.endpoint(b, k.name)
				stops = append(stops, env.startTCPFlow(a, k.name, b, e, k.rate), env.startPingWith(a, k.pingInterval, endpointAddrs(e), func(args []string) []string { return inNetns(k.name, args) }))
			}
			monitors := []*oracle.Monitor{env.startMonitor(a), env.startMonitor(b)}
			expected := tc.do(env)
			for _, stop := range stops {
				stop()
			}
			for _, q := range monitors {
				output := slices.DeleteFunc(q.Lines(), func(line string) bool {
					// The kernel collects its own cached entries when all namespaces together have many.
					collected := strings.Contains(line, "[NEIGH]Deleted") && strings.Contains(line, "NOARP")
					return collected || slices.ContainsFunc(expected, func(word string) bool { return strings.Contains(line, word) })
				})
				if len(output) > 0 {
					t.Errorf("the monitors reported %d unexpected lines, including\n%s", len(output), strings.Join(output[:min(len(output), 20)], "\n"))
				}
			}
			if after := env.links(a) + env.links(b); after != before {
				t.Errorf("the links changed:\nbefore\n%s\nafter\n%s", before, after)
			}
			env.checkMonitorsWork(monitors)
		})
	}
}

// churnEndpoint repeatedly attaches and detaches a workload on h. The returned function stops it
// and returns the addresses that the workload had.
func (env testEnv) churnEndpoint(h *lab.Host, network string) func() []string {
	var addresses []string
	var err error
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for err == nil {
			var rows []cluster.Endpoint
			if _, err = env.Do(env.t.Context(), h, "attach", "visitor", "--network", network); err == nil {
				err = env.JSON(env.t.Context(), h, &rows, "endpoint", "ls", "--local", "--filter", "name=visitor", "--format", "json")
			}
			for _, e := range rows {
				addresses = append(addresses, e.MAC, e.IPv4.Addr().String()+" ", e.IPv6.Addr().String()+" ")
			}
			if err == nil {
				_, err = env.Do(env.t.Context(), h, "detach", "visitor")
			}
			select {
			case <-stop:
				return
			default:
			}
		}
	}()
	return func() []string {
		env.t.Helper()
		close(stop)
		<-done
		if err != nil || len(addresses) < 6 {
			env.t.Errorf("the churning workload had addresses %v: %v", addresses, err)
		}
		return addresses
	}
}

// restartDaemon kills a host's daemon, restarts it and waits until it has recovered.
func (env testEnv) restartDaemon(h *lab.Host) {
	env.t.Helper()
	if err := h.KillDaemon(); err != nil {
		env.t.Fatal(err)
	}
	if err := h.StartDaemon(); err != nil {
		env.t.Fatal(err)
	}
	env.awaitRecovered(h)
}

// awaitRecovered waits until a host's endpoints are ready, its peers are alive and, if the manager
// is running, it is connected to the manager.
func (env testEnv) awaitRecovered(h *lab.Host) {
	env.t.Helper()
	env.waitFor(testenv.Timeout, h.Name()+" has recovered", func(ctx context.Context) error {
		var s cluster.Status
		if err := env.JSON(ctx, h, &s, "status", "--format", "json"); err != nil {
			return err
		}
		for _, e := range s.Endpoints {
			if e.State != "ready" {
				return fmt.Errorf("%s is %s", e.Name, e.State)
			}
		}
		for _, p := range s.Peers {
			if p.State != "alive" && p.Name != "n1" {
				return fmt.Errorf("%s is %s", p.Name, p.State)
			}
		}
		connected := false
		for _, m := range s.Managers {
			connected = connected || m.Following
		}
		if env.Host(1).Daemon() != nil && !connected {
			return errors.New("not connected to a manager")
		}
		return nil
	})
}

// startMonitor starts kernel monitors on a host. They stop when the test ends.
func (env testEnv) startMonitor(h *lab.Host) *oracle.Monitor {
	env.t.Helper()
	m, err := oracle.StartMonitor(env.t.Context(), h)
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { m.Stop(context.Background()) })
	return m
}

// startTCPFlow starts an iperf3 TCP stream between two workloads. The returned function stops it
// and fails the test if a segment was lost or the stream stalled for a second.
func (env testEnv) startTCPFlow(from *lab.Host, workload string, to *lab.Host, e cluster.Endpoint, rate string) func() {
	env.t.Helper()
	testenv.NeedTools(env.t, "iperf3")
	server, err := to.Start(lab.Command{Args: inNetns(e.Name, []string{"iperf3", "-s", "-1"})})
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { _ = server.Kill() })
	env.waitFor(testenv.Timeout, "iperf3 listens", func(ctx context.Context) error {
		return to.Run(ctx, inNetns(e.Name, []string{"sh", "-c", "ss -Hltn | grep -q :5201"})...)
	})
	output, err := os.CreateTemp(env.t.TempDir(), "iperf")
	if err != nil {
		env.t.Fatal(err)
	}
	p, err := from.Start(lab.Command{Args: inNetns(workload, []string{"iperf3", "-c", e.IPv4.Addr().String(), "-b", rate, "-t", "3600", "-J"}), Stdout: output, Stderr: output})
	if err != nil {
		env.t.Fatal(err)
	}
	return func() {
		env.t.Helper()
		_ = p.Signal(syscall.SIGSTOP)
		env.awaitSegments(from, workload, to, e.Name)
		_ = p.Signal(syscall.SIGINT)
		_ = p.Signal(syscall.SIGCONT)
		_ = p.Wait(env.t.Context()) // iperf3 exits with an error when interrupted
		b, err := os.ReadFile(output.Name())
		if err != nil {
			env.t.Fatal(err)
		}
		var r struct {
			Intervals []struct {
				Sum struct {
					Start, Seconds float64
					Bytes          int64
				}
			}
		}
		if err := json.Unmarshal(b, &r); err != nil || len(r.Intervals) == 0 {
			env.t.Errorf("iperf3 printed %q: %v", b, err)
		}
		var bytes int64
		for _, i := range r.Intervals {
			bytes += i.Sum.Bytes
			if i.Sum.Bytes == 0 && i.Sum.Seconds > 0.5 {
				env.t.Errorf("%.1f s after it started, the stream stalled for %.1f s", i.Sum.Start, i.Sum.Seconds)
			}
		}
		env.t.Logf("%s: a TCP stream of %d MB in %d s", workload, bytes>>20, len(r.Intervals))
	}
}

// awaitSegments waits until the receiver has counted as many TCP data segments as the sender,
// including retransmissions. The retransmission count alone proves nothing, because a CPU shortage
// delays ACKs past the sender's timeout. The sender must be paused.
func (env testEnv) awaitSegments(from *lab.Host, sender string, to *lab.Host, receiver string) {
	env.t.Helper()
	env.waitFor(testenv.Timeout, "all segments from "+sender+" have arrived", func(ctx context.Context) error {
		sent, err := countSegments(ctx, from, sender, "dst", "data_segs_out:")
		if err != nil {
			return err
		}
		got, err := countSegments(ctx, to, receiver, "src", "data_segs_in:")
		if err == nil && (got != sent || sent == 0) {
			err = fmt.Errorf("%d of %d segments arrived", got, sent)
		}
		return err
	})
}

// countSegments sums a counter over the iperf3 connections in a workload.
func countSegments(ctx context.Context, h *lab.Host, workload, side, count string) (sum int, err error) {
	out, err := h.Output(ctx, inNetns(workload, []string{"ss", "-Htin", "state", "established", side, ":5201"})...)
	if err != nil {
		return 0, err
	}
	for field := range strings.FieldsSeq(out) {
		if number, ok := strings.CutPrefix(field, count); ok {
			n, err := strconv.Atoi(number)
			if err != nil {
				return 0, err
			}
			sum += n
		}
	}
	return sum, nil
}

// checkMonitorsWork fails the test unless the monitors report a deliberate change in each of their
// namespaces. Without this check, their silence would prove nothing.
func (env testEnv) checkMonitorsWork(all []*oracle.Monitor) {
	env.t.Helper()
	for _, m := range all {
		env.waitFor(testenv.Timeout, "the monitors report a change", func(ctx context.Context) error { return m.SelfTest(ctx) })
	}
}
