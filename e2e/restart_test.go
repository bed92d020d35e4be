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
	name         string
	flags        []string // for network create
	over4, over6 int      // encapsulation overhead in bytes on an IPv4 and an IPv6 underlay
	rate         string   // TCP rate that it sustains alongside other tests, even with userspace WireGuard

	// every is the ping interval. The kernel stops replying while its ICMP socket buffer, about 60
	// to 160 replies, is in flight on the host (counted as IcmpOutErrors), and userspace WireGuard
	// may wait 250 ms for a CPU.
	every time.Duration
}

var networkKinds = []networkKind{
	{"plain", nil, 50, 70, "100M", time.Millisecond},
	{"encrypted", []string{"--encrypted"}, 130, 150, "20M", 10 * time.Millisecond},
}

// A daemon that is killed and restarted adopts the existing kernel state. No packet is lost, and
// the kernel monitors report no change.
func TestRestartsAreNotNoticed(t *testing.T) {
	w := start(t, cluster.Config{Managers: 1, Workers: 3})
	m, a, b, c := w.Host(1), w.Host(2), w.Host(3), w.Host(4)
	for _, k := range networkKinds {
		w.ok(m, append([]string{"network", "create", k.name, "--ipv6"}, k.flags...)...)
		for _, h := range []*lab.Host{a, b, c} {
			w.attach(h, k.name, k.name)
		}
	}
	for _, h := range []*lab.Host{a, b} {
		w.soon(testenv.Timeout, "duplicate address detection has finished", func(ctx context.Context) error {
			return h.Run(ctx, "sh", "-c", "! ip -6 addr show tentative | grep .")
		})
	}
	restarts, away := 10, 3*time.Second
	if *rounds > 1 { // make soak
		restarts, away = 5**rounds, 10*time.Minute
	}
	restart := func(n int) {
		t.Helper()
		for range n {
			for _, h := range []*lab.Host{a, b} {
				w.restartDaemon(h)
			}
		}
	}
	for _, tc := range []struct {
		name string
		do   func(w world) (expected []string) // returns substrings that mark monitor lines as expected
	}{
		{"killed and restarted", func(world) []string { restart(restarts); return nil }},
		{"during endpoint churn", func(w world) []string {
			end := w.churnEndpoint(c, networkKinds[0].name)
			restart(max(3, restarts/5))
			return end()
		}},
		{"away", func(w world) []string {
			if err := b.KillDaemon(); err != nil {
				w.t.Fatal(err)
			}
			<-time.After(away) // how long the daemon stays down
			if err := b.StartDaemon(); err != nil {
				w.t.Fatal(err)
			}
			w.isBack(b)
			return nil
		}},
		{"without managers", func(w world) []string {
			if err := m.KillDaemon(); err != nil {
				w.t.Fatal(err)
			}
			restart(max(3, restarts/5))
			if err := m.StartDaemon(); err != nil {
				w.t.Fatal(err)
			}
			return nil
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := w
			w.t = t
			before := w.links(a) + w.links(b)
			var ends []func()
			for _, k := range networkKinds {
				e := w.endpoint(b, k.name)
				ends = append(ends, w.tcpFlow(a, k.name, b, e, k.rate), w.streamBy(a, k.every, addrs(e), func(args []string) []string { return in(k.name, args) }))
			}
			quiet := []*oracle.Monitor{w.startMonitor(a), w.startMonitor(b)}
			expected := tc.do(w)
			for _, end := range ends {
				end()
			}
			for _, q := range quiet {
				said := slices.DeleteFunc(q.Said(), func(line string) bool {
					return slices.ContainsFunc(expected, func(word string) bool { return strings.Contains(line, word) })
				})
				if len(said) > 0 {
					t.Errorf("the monitors reported %d unexpected lines, including\n%s", len(said), strings.Join(said[:min(len(said), 20)], "\n"))
				}
			}
			if after := w.links(a) + w.links(b); after != before {
				t.Errorf("the links changed:\nbefore\n%s\nafter\n%s", before, after)
			}
			w.checkMonitorsWork(quiet)
		})
	}
}

// churnEndpoint repeatedly attaches and detaches a workload on h. The returned function stops it
// and returns the addresses that the workload had.
func (w world) churnEndpoint(h *lab.Host, network string) func() []string {
	var had []string
	var err error
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for err == nil {
			var rows []cluster.Endpoint
			if _, err = w.Do(w.t.Context(), h, "attach", "visitor", "--network", network); err == nil {
				err = w.JSON(w.t.Context(), h, &rows, "endpoint", "ls", "--local", "--filter", "name=visitor", "--format", "json")
			}
			for _, e := range rows {
				had = append(had, e.MAC, e.IPv4.Addr().String()+" ", e.IPv6.Addr().String()+" ")
			}
			if err == nil {
				_, err = w.Do(w.t.Context(), h, "detach", "visitor")
			}
			select {
			case <-stop:
				return
			default:
			}
		}
	}()
	return func() []string {
		w.t.Helper()
		close(stop)
		<-done
		if err != nil || len(had) < 6 {
			w.t.Errorf("the churning workload had addresses %v: %v", had, err)
		}
		return had
	}
}

// restartDaemon kills a host's daemon, restarts it and waits until it has recovered.
func (w world) restartDaemon(h *lab.Host) {
	w.t.Helper()
	if err := h.KillDaemon(); err != nil {
		w.t.Fatal(err)
	}
	if err := h.StartDaemon(); err != nil {
		w.t.Fatal(err)
	}
	w.isBack(h)
}

// isBack waits until a host's endpoints are ready, its peers are alive and, if the manager is
// running, it is connected to the manager.
func (w world) isBack(h *lab.Host) {
	w.t.Helper()
	w.soon(testenv.Timeout, h.Name()+" has recovered", func(ctx context.Context) error {
		var s cluster.Status
		if err := w.JSON(ctx, h, &s, "status", "--format", "json"); err != nil {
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
		followed := false
		for _, m := range s.Managers {
			followed = followed || m.Following
		}
		if w.Host(1).Daemon() != nil && !followed {
			return errors.New("not connected to a manager")
		}
		return nil
	})
}

// startMonitor starts kernel monitors on a host. They stop when the test ends.
func (w world) startMonitor(h *lab.Host) *oracle.Monitor {
	w.t.Helper()
	m, err := oracle.Listen(w.t.Context(), h)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { m.End(context.Background()) })
	return m
}

// tcpFlow starts an iperf3 TCP stream between two workloads. The returned function stops it and
// fails the test if a segment was lost or the stream stalled for a second.
func (w world) tcpFlow(from *lab.Host, workload string, to *lab.Host, e cluster.Endpoint, rate string) func() {
	w.t.Helper()
	testenv.NeedTools(w.t, "iperf3")
	server, err := to.Start(lab.Command{Args: in(e.Name, []string{"iperf3", "-s", "-1"})})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = server.Kill() })
	w.soon(testenv.Timeout, "iperf3 listens", func(ctx context.Context) error {
		return to.Run(ctx, in(e.Name, []string{"sh", "-c", "ss -Hltn | grep -q :5201"})...)
	})
	said, err := os.CreateTemp(w.t.TempDir(), "iperf")
	if err != nil {
		w.t.Fatal(err)
	}
	p, err := from.Start(lab.Command{Args: in(workload, []string{"iperf3", "-c", e.IPv4.Addr().String(), "-b", rate, "-t", "3600", "-J"}), Stdout: said, Stderr: said})
	if err != nil {
		w.t.Fatal(err)
	}
	return func() {
		w.t.Helper()
		_ = p.Signal(syscall.SIGSTOP)
		w.awaitSegments(from, workload, to, e.Name)
		_ = p.Signal(syscall.SIGINT)
		_ = p.Signal(syscall.SIGCONT)
		_ = p.Wait(w.t.Context()) // iperf3 exits with an error when interrupted
		b, err := os.ReadFile(said.Name())
		if err != nil {
			w.t.Fatal(err)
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
			w.t.Errorf("iperf3 printed %q: %v", b, err)
		}
		var bytes int64
		for _, i := range r.Intervals {
			bytes += i.Sum.Bytes
			if i.Sum.Bytes == 0 && i.Sum.Seconds > 0.5 {
				w.t.Errorf("%.1f s after it started, the stream stalled for %.1f s", i.Sum.Start, i.Sum.Seconds)
			}
		}
		w.t.Logf("%s: a TCP stream of %d MB in %d s", workload, bytes>>20, len(r.Intervals))
	}
}

// awaitSegments waits until the receiver has counted as many TCP data segments as the sender,
// including retransmissions. The retransmission count alone proves nothing, because a CPU shortage
// delays ACKs past the sender's timeout. The sender must be paused.
func (w world) awaitSegments(from *lab.Host, sender string, to *lab.Host, receiver string) {
	w.t.Helper()
	w.soon(testenv.Timeout, "all segments from "+sender+" have arrived", func(ctx context.Context) error {
		sent, err := segments(ctx, from, sender, "dst", "data_segs_out:")
		if err != nil {
			return err
		}
		got, err := segments(ctx, to, receiver, "src", "data_segs_in:")
		if err == nil && (got != sent || sent == 0) {
			err = fmt.Errorf("%d of %d segments arrived", got, sent)
		}
		return err
	})
}

// segments sums a counter over the iperf3 connections in a workload.
func segments(ctx context.Context, h *lab.Host, workload, side, count string) (sum int, err error) {
	out, err := h.Output(ctx, in(workload, []string{"ss", "-Htin", "state", "established", side, ":5201"})...)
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
func (w world) checkMonitorsWork(all []*oracle.Monitor) {
	w.t.Helper()
	for _, m := range all {
		w.soon(testenv.Timeout, "the monitors report a change", func(ctx context.Context) error { return m.Provoke(ctx) })
	}
}
