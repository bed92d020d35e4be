//go:build linux

package faults

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A daemon that is killed and restarted adopts the existing kernel state. No packet is lost, and
// the kernel monitors report no change.
func TestRestartsAreNotNoticed(t *testing.T) {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 3})
	m, a, b, c := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	for _, k := range harness.NetworkKinds {
		env.Heddle(m, append([]string{"network", "create", k.Name, "--ipv6"}, k.Flags...)...)
		for _, h := range []*lab.Host{a, b, c} {
			env.Attach(h, k.Name, k.Name)
		}
	}
	for _, h := range []*lab.Host{a, b} {
		env.WaitFor(testenv.Timeout, "duplicate address detection has finished", func(ctx context.Context) error {
			return h.Run(ctx, "sh", "-c", "! ip -6 addr show tentative | grep .")
		})
	}
	restarts, downtime := 10, 3*time.Second
	if *harness.Rounds > 1 { // make soak
		restarts, downtime = 5**harness.Rounds, 10*time.Minute
	}
	restart := func(n int) {
		t.Helper()
		for range n {
			for _, h := range []*lab.Host{a, b} {
				env.RestartDaemon(h)
			}
		}
	}
	for _, tc := range []struct {
		name string
		do   func(env harness.Env) (expected []string) // returns substrings that mark monitor lines as expected
	}{
		{"killed and restarted", func(harness.Env) []string { restart(restarts); return nil }},
		{"during endpoint churn", func(env harness.Env) []string {
			stop := churnEndpoint(env, c, harness.NetworkKinds[0].Name)
			restart(max(3, restarts/5))
			return stop()
		}},
		{"long downtime", func(env harness.Env) []string {
			if err := b.KillDaemon(); err != nil {
				env.T.Fatal(err)
			}
			<-time.After(downtime) // how long the daemon stays down
			if err := b.StartDaemon(); err != nil {
				env.T.Fatal(err)
			}
			env.AwaitRecovered(b)
			return nil
		}},
		{"without managers", func(env harness.Env) []string {
			if err := m.KillDaemon(); err != nil {
				env.T.Fatal(err)
			}
			restart(max(3, restarts/5))
			if err := m.StartDaemon(); err != nil {
				env.T.Fatal(err)
			}
			return nil
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			env := env
			env.T = t
			before := env.Links(a) + env.Links(b)
			var stops []func()
			for _, k := range harness.NetworkKinds {
				e := env.Endpoint(b, k.Name)
				stops = append(stops, startTCPFlow(env, a, k.Name, b, e, k.Rate), env.StartPingWith(a, k.PingInterval, harness.EndpointAddrs(e), func(args []string) []string { return harness.InNetns(k.Name, args) }))
			}
			monitors := []*oracle.Monitor{startMonitor(env, a), startMonitor(env, b)}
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
			if after := env.Links(a) + env.Links(b); after != before {
				t.Errorf("the links changed:\nbefore\n%s\nafter\n%s", before, after)
			}
			checkMonitorsWork(env, monitors)
		})
	}
}

// churnEndpoint repeatedly attaches and detaches a workload on h. The returned function stops it
// and returns the addresses that the workload had.
func churnEndpoint(env harness.Env, h *lab.Host, network string) func() []string {
	var addresses []string
	var err error
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for err == nil {
			var rows []cluster.Endpoint
			if _, err = env.Do(env.T.Context(), h, "attach", "visitor", "--network", network); err == nil {
				err = env.JSON(env.T.Context(), h, &rows, "endpoint", "ls", "--local", "--filter", "name=visitor", "--format", "json")
			}
			for _, e := range rows {
				addresses = append(addresses, e.MAC, e.IPv4.Addr().String()+" ", e.IPv6.Addr().String()+" ")
			}
			if err == nil {
				_, err = env.Do(env.T.Context(), h, "detach", "visitor")
			}
			select {
			case <-stop:
				return
			default:
			}
		}
	}()
	return func() []string {
		env.T.Helper()
		close(stop)
		<-done
		if err != nil || len(addresses) < 6 {
			env.T.Errorf("the churning workload had addresses %v: %v", addresses, err)
		}
		return addresses
	}
}

// startMonitor starts kernel monitors on a host. They stop when the test ends.
func startMonitor(env harness.Env, h *lab.Host) *oracle.Monitor {
	env.T.Helper()
	m, err := oracle.StartMonitor(env.T.Context(), h)
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() { m.Stop(context.Background()) })
	return m
}

// startTCPFlow starts an iperf3 TCP stream between two workloads. The returned function stops it
// and fails the test if a segment was lost or the stream stalled for a second.
func startTCPFlow(env harness.Env, from *lab.Host, workload string, to *lab.Host, e cluster.Endpoint, rate string) func() {
	env.T.Helper()
	testenv.NeedTools(env.T, "iperf3")
	server, err := to.Start(lab.Command{Args: harness.InNetns(e.Name, []string{"iperf3", "-s", "-1"})})
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() { _ = server.Kill() })
	env.WaitFor(testenv.Timeout, "iperf3 listens", func(ctx context.Context) error {
		return to.Run(ctx, harness.InNetns(e.Name, []string{"sh", "-c", "ss -Hltn | grep -q :5201"})...)
	})
	output, err := os.CreateTemp(env.T.TempDir(), "iperf")
	if err != nil {
		env.T.Fatal(err)
	}
	p, err := from.Start(lab.Command{Args: harness.InNetns(workload, []string{"iperf3", "-c", e.IPv4.Addr().String(), "-b", rate, "-t", "3600", "-J"}), Stdout: output, Stderr: output})
	if err != nil {
		env.T.Fatal(err)
	}
	return func() {
		env.T.Helper()
		_ = p.Signal(syscall.SIGSTOP)
		awaitSegments(env, from, workload, to, e.Name)
		_ = p.Signal(syscall.SIGINT)
		_ = p.Signal(syscall.SIGCONT)
		_ = p.Wait(env.T.Context()) // iperf3 exits with an error when interrupted
		b, err := os.ReadFile(output.Name())
		if err != nil {
			env.T.Fatal(err)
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
			env.T.Errorf("iperf3 printed %q: %v", b, err)
		}
		var bytes int64
		for _, i := range r.Intervals {
			bytes += i.Sum.Bytes
			if i.Sum.Bytes == 0 && i.Sum.Seconds > 0.5 {
				env.T.Errorf("%.1f s after it started, the stream stalled for %.1f s", i.Sum.Start, i.Sum.Seconds)
			}
		}
		env.T.Logf("%s: a TCP stream of %d MB in %d s", workload, bytes>>20, len(r.Intervals))
	}
}

// awaitSegments waits until the receiver has counted as many TCP data segments as the sender,
// including retransmissions. The retransmission count alone proves nothing, because a CPU shortage
// delays ACKs past the sender's timeout. The sender must be paused.
func awaitSegments(env harness.Env, from *lab.Host, sender string, to *lab.Host, receiver string) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, "all segments from "+sender+" have arrived", func(ctx context.Context) error {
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
	out, err := h.Output(ctx, harness.InNetns(workload, []string{"ss", "-Htin", "state", "established", side, ":5201"})...)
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
func checkMonitorsWork(env harness.Env, all []*oracle.Monitor) {
	env.T.Helper()
	for _, m := range all {
		env.WaitFor(testenv.Timeout, "the monitors report a change", func(ctx context.Context) error { return m.SelfTest(ctx) })
	}
}
