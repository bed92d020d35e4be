package raftnode

import (
	"errors"
	"flag"
	"os/exec"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

var (
	busyProcesses = flag.Int("busy", 0, "processes that compete for the CPU in BenchmarkFailover")
	quietPeriod   = flag.Duration("quiet", 0, "how long BenchmarkFailover first counts spurious elections")
)

// percentile returns the duration that p percent of the samples do not exceed.
func percentile(samples []time.Duration, p int) time.Duration {
	sorted := slices.Sorted(slices.Values(samples))
	return sorted[(p*len(sorted)+99)/100-1]
}

// failOver crashes the leader, commits a command through its successor, and restarts the old leader.
// It returns how long writes were unavailable.
func (g *group) failOver(command string) time.Duration {
	old := g.leader()
	begin := time.Now()
	old.store.fail(errors.New("killed by the test"))
	<-old.ended
	old.stop = nil
	g.propose(command)
	unavailable := time.Since(begin)

	old.wait("Raft to release the lock on its log", func() bool {
		s, err := openStore(old.dir)
		if err == nil {
			s.Close()
		}
		return err == nil
	})
	old.open()
	old.run()
	return unavailable
}

// Writes resume after each crash, and the restarted manager catches up.
func TestFailover(t *testing.T) {
	g := newGroup(t, 3)
	g.startAll()
	g.propose("a")
	g.expectCommands([]string{"a"})

	g.failOver("b")
	g.expectCommands([]string{"a", "b"})

	g.failOver("c")
	g.expectCommands([]string{"a", "b", "c"})
}

// logsAreEqual reports whether there is a leader, and all managers have its last entry.
func (w *sim) logsAreEqual() bool {
	leader := w.managers[0].leader()
	return leader != nil && !slices.ContainsFunc(w.managers, func(m *manager) bool {
		n, _ := m.running()
		return n == nil || n.Leader() != leader.Self || n.Stats().Last != leader.Stats().Last
	})
}

// The library draws its timeouts from an unseeded source, and a split vote adds an election to about
// one failover in 200. The limit therefore applies to nine in ten.
func TestLeaderIsReplacedWithinThreeTimeouts(t *testing.T) {
	const (
		crashes = 100
		limit   = 3 * 750 * time.Millisecond
	)
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 1)
		defer w.stop()
		w.bootstrap()

		var leaderless []time.Duration
		for range crashes {
			w.eventually("all managers to have the leader's log", w.logsAreEqual)
			leader := w.managers[0].leader().Self
			old := w.managers[slices.IndexFunc(w.managers, func(m *manager) bool { return m.id == leader })]

			begin := time.Now()
			old.kill()
			w.eventually("a new leader", func() bool { return old.leader() != nil })
			leaderless = append(leaderless, time.Since(begin))
			old.start(false)
		}

		if got := percentile(leaderless, 90); got > limit {
			t.Errorf("the 90th percentile of the time without a leader is %v, want at most %v", got, limit)
		}
	})
}

// BenchmarkFailover measures how long writes are unavailable after the leader crashes, with real disks
// and connections. DESIGN.md has the command.
func BenchmarkFailover(b *testing.B) {
	g := newGroup(b, 3)
	g.startAll()
	for range *busyProcesses {
		busy := exec.Command("sh", "-c", "while :; do :; done")
		if err := busy.Start(); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = busy.Process.Kill(); _ = busy.Wait() })
	}

	var want []string
	firstTerm := g.leader().Stats().Term
	for end := time.Now().Add(*quietPeriod); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		g.propose("quiet")
		want = append(want, "quiet")
	}
	spurious := g.leader().Stats().Term - firstTerm

	var unavailable []time.Duration
	for b.Loop() {
		command := strconv.Itoa(len(want))
		unavailable = append(unavailable, g.failOver(command))
		want = append(want, command)
		g.expectCommands(want)
	}

	b.ReportMetric(0, "ns/op") // it would include the restart
	b.ReportMetric(float64(spurious), "spurious-elections")
	for _, p := range []int{50, 90, 99, 100} {
		b.ReportMetric(percentile(unavailable, p).Seconds(), "p"+strconv.Itoa(p)+"-s")
	}
}
