package raftnode

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/state"
)

// followTimeout mirrors Manager.followElectionTimeout in package cluster.
func (m *manager) followTimeout(ctx context.Context, n *Node, s *state.State) {
	for ctx.Err() == nil {
		v := s.View()
		if err := n.SetElectionTimeout(v.Params.ElectionTimeout, v.Revision); err != nil {
			m.t.Error(err)
		}
		select {
		case <-s.Changed(v.Revision):
		case <-ctx.Done():
		}
	}
}

// setTimeout commits an election timeout, and waits until all managers use it and have a leader.
func (w *sim) setTimeout(timeout time.Duration) {
	entry, err := state.Encode(state.Level, "", state.UpdateParams{ElectionTimeout: timeout})
	if err != nil {
		w.t.Fatal(err)
	}
	w.eventually("a leader that commits the timeout", func() bool {
		leader := w.managers[0].leader()
		if leader == nil {
			return false
		}
		_, err := leader.Propose(w.t.Context(), entry)
		return err == nil
	})
	w.awaitTimeout(timeout)
}

func (w *sim) awaitTimeout(timeout time.Duration) {
	w.eventually("all managers to use the timeout", func() bool {
		for _, m := range w.managers {
			if n, _ := m.running(); n == nil || n.Leader() == "" || n.raft.Load().timing.Lease != timeout {
				return false
			}
		}
		return w.managers[0].leader() != nil
	})
}

// electionsIn returns how much the term rises in a period, and whether there is a leader at its end.
func (w *sim) electionsIn(period time.Duration) (terms uint64, hasLeader bool) {
	n, _ := w.managers[0].running()
	before := n.Stats().Term
	time.Sleep(period)
	return n.Stats().Term - before, w.managers[0].leader() != nil
}

// The timeouts are those that `heddle doctor` recommends. They are set over the slow path.
func TestLeaderHoldsOnSlowPaths(t *testing.T) {
	for _, c := range []struct {
		path    path
		timeout time.Duration
	}{
		{path{roundTrip: 450 * time.Millisecond}, 0},
		{path{roundTrip: 450 * time.Millisecond}, 3 * time.Second},
		{path{roundTrip: 700 * time.Millisecond}, 4 * time.Second},
		{path{roundTrip: 250 * time.Millisecond, loss: 0.02}, 2 * time.Second},
	} {
		t.Run(fmt.Sprint(c.path.roundTrip, " ", c.timeout), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newSim(t, 1)
				defer w.stop()
				w.bootstrap()
				w.lan.path.Store(&c.path)
				time.Sleep(10 * time.Second)
				if c.timeout != 0 {
					w.setTimeout(c.timeout)
				}
				if terms, hasLeader := w.electionsIn(15 * time.Minute); terms != 0 || !hasLeader {
					t.Errorf("got %d elections, a leader: %v; want none and a leader", terms, hasLeader)
				}
			})
		})
	}
}

func TestDefaultTimeoutLosesLeadersOnSlowPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 1)
		defer w.stop()
		w.bootstrap()
		w.lan.path.Store(&path{roundTrip: 700 * time.Millisecond, loss: 0.02})
		if terms, _ := w.electionsIn(15 * time.Minute); terms == 0 {
			t.Error("got no election, so the simulated path does not test the timeout")
		}
		w.setTimeout(4 * time.Second)
	})
}

func TestNewTimeoutNeedsOnlyAnImmediateElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 1)
		defer w.stop()
		w.bootstrap()
		w.lan.path.Store(&path{roundTrip: 450 * time.Millisecond})
		leader, begun := w.managers[0].leader(), time.Now()

		const timeout = 10 * time.Second
		w.setTimeout(timeout)
		if took := time.Since(begun); took >= timeout || !leader.IsLeader() {
			t.Errorf("after %v, the same leader: %v; want it back before a timeout", took, leader.IsLeader())
		}
	})
}

// The default timeouts cannot elect a leader over this path, so the managers could not learn the
// setting from their logs. Replaying the log does not bring back an earlier setting.
func TestTimeoutAppliesBeforeReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 1)
		defer w.stop()
		w.bootstrap()
		w.setTimeout(time.Second)
		w.setTimeout(8 * time.Second)

		w.lan.path.Store(&path{roundTrip: 1600 * time.Millisecond})
		for _, m := range w.managers {
			m.kill()
		}
		for _, m := range w.managers {
			m.start(false)
		}
		w.awaitTimeout(8 * time.Second)

		n, _ := w.managers[0].running()
		first := n.raft.Load()
		if err := n.SetElectionTimeout(time.Second, 1); err != nil {
			t.Fatal(err)
		}
		if time.Sleep(time.Minute); n.raft.Load() != first {
			t.Error("an earlier setting restarted Raft")
		}
	})
}

// A new instance passes the log to a state that already has it.
func TestNewTimeoutAppliesEachCommandOnce(t *testing.T) {
	m := newGroup(t, 1).members[0]
	m.c.startAll()
	var want []string
	for i, snapshotAfter := range []int{-1, 0, 1, -1} {
		for j := range 2 {
			want = append(want, fmt.Sprint(i, j))
			if _, err := m.Propose(t.Context(), []byte(want[len(want)-1])); err != nil {
				t.Fatal(err)
			}
			if j != snapshotAfter {
				continue
			}
			if err := m.raft.Load().Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}

		timeout := time.Duration(i+1) * time.Second
		if err := m.SetElectionTimeout(timeout, uint64(i)); err != nil {
			t.Fatal(err)
		}
		m.wait("a leader with the new timeout", func() bool {
			return m.raft.Load().timing.Lease == timeout && m.IsLeader()
		})
		if got := m.state.all(); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("got commands %q, want %q", got, want)
		}
	}
}
