//go:build !race

package gossip

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
)

// The limits that protect a thousand nodes must not slow down a few. Each step returns how long a user
// waits, in virtual time.
func TestRecoveryTimes(t *testing.T) {
	suspension := func(w *sim) time.Duration {
		delegate{w.peers[1].Node}.NotifyLeave(&memberlist.Node{Name: string(w.all[0])})
		return w.waitFor(time.Minute, "it is suspended", func() bool { return w.peers[1].isSuspended(w.all[0]) })
	}
	timeSync := func(p *peer, wantErr bool) time.Duration {
		begun := time.Now()
		if err := p.Sync(context.Background(), blue, p.lease); (err != nil) != wantErr {
			p.sim.t.Errorf("Sync returned %v, want an error: %v", err, wantErr)
		}
		return time.Since(begun)
	}

	for _, step := range []struct {
		name  string
		limit time.Duration
		run   func(w *sim) time.Duration
	}{
		{"suspend a stopped daemon", 100 * time.Millisecond, func(w *sim) time.Duration {
			w.peers[0].stop()
			return suspension(w)
		}},
		{"suspend a silent host", 1100 * time.Millisecond, func(w *sim) time.Duration {
			w.split(1)
			return suspension(w)
		}},
		{"heal a partition", 300 * time.Millisecond, func(w *sim) time.Duration {
			w.split(1)
			time.Sleep(2*time.Minute + 100*time.Millisecond)
			w.peers[0].attach(0)
			w.peers[1].attach(0)
			w.lan.heal()
			return w.waitFor(time.Minute, "all have recovered", func() bool {
				suspends := func(p *peer) bool { return len(p.Suspended()) > 0 }
				return w.converged(w.peers...) && !slices.ContainsFunc(w.peers, suspends)
			})
		}},
		{"fetch after a restart", 100 * time.Millisecond, func(w *sim) time.Duration {
			for _, p := range w.peers[1:] {
				p.attach(0)
			}
			saved := w.peers[0].SignedNodes()
			w.peers[0].stop()
			p := w.start(0)
			for _, id := range w.all[1:] {
				p.AddNodes([]overlay.SignedNode{saved[id]})
			}
			return timeSync(p, false)
		}},
		{"fetch beside a stopped daemon", 250 * time.Millisecond, func(w *sim) time.Duration {
			w.peers[0].stop()
			return timeSync(w.peers[1], true)
		}},
	} {
		for _, size := range []int{3, 16} {
			runJoined(t, size, func(w *sim) {
				time.Sleep(5 * time.Second)
				took := step.run(w)
				t.Logf("%s, %d nodes: %s", step.name, size, took)
				if took > step.limit {
					t.Errorf("%s, %d nodes: took %s, want at most %s", step.name, size, took, step.limit)
				}
			})
		}
	}
}

// Sync works if only UDP is blocked, and its dials to silent peers have a budget.
func TestSilentPeersAreDialed(t *testing.T) {
	runStatic(t, 3, func(w *sim) {
		w.lan.mtu = 0
		w.peers[1].store(0)
		if err := w.peers[0].Sync(w.t.Context(), blue, w.peers[0].lease); err != nil || len(w.peers[0].Claims(blue)) != 1 {
			t.Errorf("without UDP, Sync returned %v and fetched %d endpoints", err, len(w.peers[0].Claims(blue)))
		}
	})
	runStatic(t, 30, func(w *sim) {
		w.lan.mtu = 0
		if err := w.peers[0].Refresh(w.t.Context(), w.all); err == nil || w.lan.dials.Load() != dialBurst {
			t.Errorf("with 29 silent peers, Refresh returned %v after %d dials", err, w.lan.dials.Load())
		}
	})
}

// A worker relays a removal to a fixed number of nodes, which in a small cluster is all of them.
func TestWorkerRelaysRemoval(t *testing.T) {
	for size, want := range map[int]int{5: 3, 40: removalFanOut} {
		runStatic(t, size, func(w *sim) {
			removed := w.all[size-1]
			removal := mustSign(t, overlay.DomainRemoval, signingKey, overlay.Removal{V: 1, Place: testPlace, Node: removed, Index: 9})
			if err := w.peers[0].AddRemoval(removal); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			told := slices.DeleteFunc(slices.Clone(w.peers[1:]), func(p *peer) bool { return !p.Removed(removed) })
			if len(told) != want {
				t.Errorf("%d of %d nodes were told, want %d", len(told), size, want)
			}
		})
	}
}

// A packet from a suspended node resumes it within a round trip, however many others wait for a ping.
func TestSignOfLifeResumesNode(t *testing.T) {
	runStatic(t, 3*pingsPerRound, func(w *sim) {
		p := w.peers[0]
		w.split(1)
		for _, id := range w.all[1:] {
			delegate{p.Node}.NotifyLeave(&memberlist.Node{Name: string(id)})
		}
		w.waitFor(time.Minute, "all others are suspended", func() bool { return len(p.Suspended()) == len(w.all)-1 })

		w.lan.heal()
		for _, other := range w.peers[1:] {
			other.pushes.ping([]overlay.NodeID{p.Self})
		}
		w.waitFor(pingInterval/5, "all are resumed", func() bool { return len(p.Suspended()) == 0 })
	})
}
