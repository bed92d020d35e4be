//go:build !race

package gossip

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
)

// memberlist's reports neither suspend nor resume a node; only direct probes do. Each transition
// signals a change and keeps the node's records.
func TestOnlyProbesChangeSuspension(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 3)
		defer w.stop()
		w.startStatic()
		a, b := w.peers[0], w.peers[1]
		b.attach(0, 1)
		reportAlive := func(alive bool) {
			if m := (&memberlist.Node{Name: string(b.Self)}); alive {
				delegate{a.Node}.NotifyJoin(m)
			} else {
				delegate{a.Node}.NotifyLeave(m)
			}
		}
		revision := a.Revision()
		expectNoChange := func(when string) {
			t.Helper()
			if r := a.Revision(); r != revision {
				t.Errorf("%s: %d changes were signalled", when, r-revision)
			}
			revision = a.Revision()
		}
		expectChange := func(when string, suspended bool, waitFor time.Duration) {
			t.Helper()
			took := w.waitFor(10*time.Second, when, func() bool { return a.isSuspended(b.Self) == suspended })
			if r := a.Revision(); r != revision+1 || took > waitFor {
				t.Errorf("%s: %d changes were signalled, after %s", when, r-revision, took)
			}
			revision = a.Revision()
		}
		// A probe in progress, the longest pause, and another probe.
		const longest = probeTimeout + baseProbeInterval*3/2 + probeTimeout
		reportAlive(false)
		time.Sleep(10 * time.Second)
		if a.isSuspended(b.Self) {
			t.Error("a reachable node is suspended")
		}
		expectNoChange("only memberlist reports it dead")
		w.split(1)
		time.Sleep(time.Millisecond)
		expectChange("it becomes unreachable", true, longest)
		if at := a.Suspended()[b.Self]; at.After(time.Now()) || time.Since(at) > time.Second {
			t.Errorf("suspension time is %s, but the time is %s", at, time.Now())
		}
		time.Sleep(time.Minute)
		expectNoChange("it stays unreachable")
		if n := len(a.Claims(blue)); n != 2 {
			t.Errorf("%d of its endpoints are known, want 2", n)
		}
		w.lan.heal()
		expectChange("it responds while memberlist reports it dead", false, time.Second)
		w.split(1)
		expectChange("it is unreachable again", true, longest)
		reportAlive(true)
		time.Sleep(10 * time.Second)
		expectNoChange("memberlist reports it alive, but it is unreachable")
		w.lan.heal()
		expectChange("it answers", false, time.Second)
		time.Sleep(10 * time.Second)
		expectNoChange("it stays alive")
		w.split(1)
		reportAlive(false)
		expectChange("it is reported dead and unreachable", true, 2*time.Second)
		removal := mustSign(t, overlay.DomainRemoval, signingKey, overlay.Removal{V: 1, Place: testPlace, Node: b.Self, Index: 9})
		if err := a.AddRemoval(removal); err != nil {
			t.Fatal(err)
		}
		if len(a.Suspended()) > 0 || len(a.liveness.suspicions) > 0 {
			t.Error("a removed node is suspended")
		}
	})
}

// Both sides of a partition suspend each other, and resume within a second after it heals.
func TestSuspendedByPartition(t *testing.T) {
	runJoined(t, 9, func(w *sim) {
		suspended := func() (n int) {
			for _, p := range w.peers {
				n += len(p.Suspended())
			}
			return n
		}
		for range 3 {
			w.split(1)
			took := w.waitFor(5*time.Minute, "all nodes detect the partition", func() bool { return suspended() == 8+8 })
			t.Logf("all nodes detected the partition after %s", took)
			time.Sleep(10 * time.Second)
			w.lan.heal()
			if took := w.waitFor(10*time.Second, "all nodes are resumed", func() bool { return suspended() == 0 }); took > time.Second {
				t.Errorf("resuming took %s after the partition healed, want at most 1s", took)
			}
			time.Sleep(10 * time.Second)
			if n := suspended(); n != 0 {
				t.Errorf("%d are suspended again", n)
			}
		}
	})
}

// A node whose process hangs accepts connections but never responds.
func TestHungNodeIsSuspended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 2)
		defer w.stop()
		w.startStatic()
		a, b := w.peers[0], w.peers[1]
		b.stop()
		w.lan.mu.Lock()
		b.host.closed = make(chan struct{}) // the kernel keeps accepting connections
		w.lan.hosts[hostPort(b.host.at)] = b.host
		w.lan.mu.Unlock()
		delegate{a.Node}.NotifyLeave(&memberlist.Node{Name: string(b.Self)})
		w.waitFor(3*time.Second, "it is suspended", func() bool { return a.isSuspended(b.Self) })
	})
}

// An unresponsive node is shown as suspect until it responds or memberlist declares it dead.
func TestSuspectState(t *testing.T) {
	runJoined(t, 2, func(w *sim) {
		a, b := w.peers[1], w.peers[0]
		var seen []string
		until := func(state string) {
			t.Helper()
			w.waitFor(time.Minute, state, func() bool {
				now := a.Peers()[slices.IndexFunc(a.Peers(), func(p overlay.PeerStatus) bool { return p.Node == b.Self })].State
				if len(seen) == 0 || seen[len(seen)-1] != now {
					seen = append(seen, now)
				}
				return now == state
			})
		}
		until("alive")
		w.split(1)
		until("suspect")
		w.lan.heal()
		until("alive")
		w.split(1)
		until("dead")
		if want := []string{"alive", "suspect", "alive", "suspect", "dead"}; !slices.Equal(seen, want) {
			t.Errorf("states were %v, want %v", seen, want)
		}
	})
}
