package gossip

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// The last node is cut off, and gossip has not noticed.
func TestPublishToParticipants(t *testing.T) {
	const timeout = time.Second
	all, silent := []overlay.NodeID{nodeID(0), nodeID(1), nodeID(2)}, []overlay.NodeID{nodeID(2)}
	for name, c := range map[string]struct{ participants, except, unacked []overlay.NodeID }{
		"participant":          {participants: all, unacked: silent},
		"excepted participant": {participants: all, except: silent},
		"only a manager":       {participants: all[:2]},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newSim(t, len(all))
				defer w.stop()
				w.startStatic()
				p := w.peers[0]
				p.SetParticipants(nil, nil)
				p.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: c.participants}, silent)
				w.lan.partition(func(_, to overlay.NodeID) bool { return to == silent[0] })

				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				begin := time.Now()
				unacked, err := p.PublishToParticipants(ctx, blue, []overlay.Signed{p.record(0)}, p.lease, c.except)
				if err != nil || !slices.Equal(unacked, c.unacked) {
					t.Errorf("unacknowledged by %v, error %v; want %v", unacked, err, c.unacked)
				}
				if took := time.Since(begin); (took >= downWait) != (len(c.unacked) > 0) {
					t.Errorf("it returned after %v", took)
				}
				if len(w.peers[1].Claims(blue)) != 1 {
					t.Error("the reachable participant lacks the record")
				}

				w.lan.heal()
				w.waitFor(pushTimeout, "every node has the record", func() bool { return w.converged(p) })
			})
		})
	}
}
