//go:build !race

package gossip

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// runStatic runs a test in a simulated cluster of n nodes that have each other's node records.
func runStatic(t *testing.T, n int, f func(w *sim)) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, n)
		defer w.stop()
		w.startStatic()
		f(w)
	})
}

// store adds a node's next record to its own table without pushing it.
func (p *peer) store(e int) {
	if _, err := p.addOwn(blue, []overlay.Signed{p.record(e)}, p.lease); err != nil {
		p.sim.t.Fatal(err)
	}
}

// Periodic anti-entropy opens a stream only if two nodes differ.
func TestIdleNodesOpenNoStreams(t *testing.T) {
	runStatic(t, 4, func(w *sim) {
		for i, p := range w.peers {
			p.attach(i)
		}
		before := w.lan.dials.Load()
		time.Sleep(2 * time.Minute)
		if n := w.lan.dials.Load() - before; n != 0 {
			t.Errorf("%d streams between nodes that have the same records", n)
		}
		w.peers[0].store(9)
		w.waitFor(5*time.Minute, "a record that was never pushed spreads", func() bool { return w.converged(w.peers[0]) })
	})
}

// Sync gets most records from the first few peers, and still gets one that only
// its owner has.
func TestSyncUsesRelayedRecords(t *testing.T) {
	runStatic(t, 32, func(w *sim) {
		p := w.peers[0]
		p.SetParticipants(nil, nil)
		for i, other := range w.peers[1:] {
			other.attach(i)
		}
		w.peers[7].store(99)
		p.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: w.all}, nil)
		before := w.lan.dials.Load()
		if err := p.Sync(w.t.Context(), blue, p.lease); err != nil {
			t.Fatal(err)
		}
		if n := len(p.Claims(blue)); n != len(w.peers) {
			t.Errorf("%d endpoints after Sync, want %d", n, len(w.peers))
		}
		if n := w.lan.dials.Load() - before; n > 16 {
			t.Errorf("%d streams for %d peers", n, len(w.peers)-1)
		}
	})
}

// A peer that does not know a new participant yet learns of it from the comparison.
func TestComparisonAddsParticipant(t *testing.T) {
	runStatic(t, 12, func(w *sim) {
		p, other := w.peers[0], w.peers[1]
		other.SetParticipants(nil, nil)
		other.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: w.all[1:]}, nil)
		if err := p.Sync(w.t.Context(), blue, p.lease); err != nil {
			t.Fatal(err)
		}
		if n := w.lan.dials.Load(); n != 0 || !other.pushesTo(p) {
			t.Errorf("after %d streams, the peer pushes to the new participant: %v", n, other.pushesTo(p))
		}
	})
}

// A Sync that fails keeps its progress, so it succeeds although no attempt reaches all peers.
func TestSyncKeepsProgress(t *testing.T) {
	runStatic(t, 12, func(w *sim) {
		p := w.peers[0]
		for attempt, away := range [][]overlay.NodeID{w.all[1:8], w.all[8:]} {
			w.lan.partition(func(_, to overlay.NodeID) bool { return slices.Contains(away, to) })
			ctx, cancel := context.WithTimeout(w.t.Context(), 2*time.Second)
			err := p.Sync(ctx, blue, p.lease)
			cancel()
			if (err == nil) != (attempt == 1) {
				t.Errorf("attempt %d: %v", attempt, err)
			}
		}
	})
}

// An older build acknowledges a comparison without a checksum, which must not count as a match.
func TestAcknowledgementWithoutChecksum(t *testing.T) {
	runStatic(t, 2, func(w *sim) {
		a, b := w.peers[0], w.peers[1]
		if same, err := a.compare(w.t.Context(), b.Self, scopePair, nil); !same || err != nil {
			t.Fatalf("equal nodes: same %v, %v", same, err)
		}
		w.split(1)
		time.AfterFunc(time.Millisecond, func() {
			a.handlePacket(frame{V: frameVersion, Kind: kindAck, From: b.Self, ID: a.lastPush(b.Self)})
		})
		if same, err := a.compare(w.t.Context(), b.Self, scopePair, nil); same || err != nil {
			t.Errorf("without a checksum: same %v, %v", same, err)
		}
	})
}

// The traffic to unreachable nodes does not grow with their number, and all of them are resumed
// soon after they return.
func TestPartitionTrafficIsBounded(t *testing.T) {
	runStatic(t, 60, func(w *sim) {
		p := w.peers[0]
		w.split(1)
		for _, id := range w.all[1:] {
			p.markDead(id)
		}
		w.waitFor(time.Minute, "all peers are suspended", func() bool { return len(p.Suspended()) == 59 })
		packets := 0
		w.lan.partition(func(from, to overlay.NodeID) bool {
			if from == p.Self {
				packets++ // under the lan's lock
			}
			return from == p.Self || to == p.Self
		})
		time.Sleep(10 * time.Second)
		w.lan.heal()
		if packets > 40*pingsPerRound+100 {
			t.Errorf("%d packets in 10 s", packets)
		}
		w.waitFor(2*time.Second, "all peers are resumed", func() bool { return len(p.Suspended()) == 0 })
	})
}

// Changes that no sender waits for are signaled together, but an acknowledgement is delayed only
// while the node is overloaded.
func TestChangesAreBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRevisions()
		r.interval = func() time.Duration { return time.Second }
		expect := func(want bool, when string) {
			t.Helper()
			synctest.Wait()
			if got := len(r.changed) > 0; got != want {
				t.Fatalf("%s: signaled = %v, want %v", when, got, want)
			}
			if want {
				<-r.Changed()
			}
		}
		r.markChanged()
		expect(true, "after the first change")
		r.markChanged()
		expect(false, "after the second change")
		time.Sleep(time.Second)
		expect(true, "after the interval")
		r.markChanged()
		r.whenApplied(func() {})
		expect(true, "with an acknowledgement waiting")
		r.Applied(r.Revision()) // a second after the first signal
		if r.Postpone() {
			t.Error("the node backs off after only one slow pass")
		}
		r.markChanged()
		r.whenApplied(func() {})
		expect(true, "after one slow pass")
		time.Sleep(time.Second)
		r.Applied(r.Revision())
		r.markChanged()
		r.whenApplied(func() {})
		if !r.Postpone() {
			t.Error("the node does not back off after two slow passes")
		}
		expect(false, "during the backoff")
		time.Sleep(time.Second)
		expect(true, "after the backoff")
	})
}
