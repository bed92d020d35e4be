//go:build !race

package gossip

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// Two nodes that cannot reach each other suspend each other until the path returns. No other node
// suspends them, and neither counts as down.
func TestPartialPartition(t *testing.T) {
	for _, oneWay := range []bool{false, true} {
		runJoined(t, 4, func(w *sim) {
			a, b := w.peers[0], w.peers[1]
			w.lan.partition(func(from, to overlay.NodeID) bool {
				return from == a.Self && to == b.Self || !oneWay && from == b.Self && to == a.Self
			})
			both := func() bool { return a.isSuspended(b.Self) && b.isSuspended(a.Self) }
			t.Log("suspended after", w.waitFor(30*time.Second, "both are suspended", both))
			revision := a.Revision()
			time.Sleep(time.Minute)
			if !both() || a.Revision() != revision {
				t.Error("the suspension did not last")
			}
			for i, p := range w.peers {
				if len(p.Down()) > 0 || i > 1 && len(p.Suspended()) > 0 {
					t.Errorf("node %d: %v are down, and %v are suspended", i, p.Down(), p.Suspended())
				}
			}
			w.lan.heal()
			w.waitFor(3*time.Second, "both are resumed", func() bool { return len(a.Suspended())+len(b.Suspended()) == 0 })
		})
	}
}

// A path check suspends neither a node behind a lossy path nor one whose daemon is too busy to
// respond.
func TestPathCheckToleratesLossAndOverload(t *testing.T) {
	for name, fault := range map[string]func(w *sim){
		"loss": func(w *sim) { w.lan.loss = 0.2 },
		"overload": func(w *sim) {
			b := w.peers[1]
			b.stop()
			b.host.closed = make(chan struct{}) // the kernel keeps accepting connections
			w.lan.hosts[hostPort(b.host.at)] = b.host
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newSim(t, 3)
			defer w.stop()
			w.startStatic()
			fault(w)
			a, b := w.peers[0], w.peers[1]
			a.setMember(b.Self, true)
			revision := a.Revision()
			for range 300 {
				a.noteMissed(b.Self, true)
				a.Paths.Observe(b.Self, pair.NoConnection)
				time.Sleep(time.Second)
				a.notePing(w.all[2], time.Millisecond)
			}
			if a.Revision() != revision {
				t.Errorf("%s: the node was suspended", name)
			}
		})
	}
}
