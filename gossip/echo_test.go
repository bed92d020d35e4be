//go:build !race

package gossip

import (
	"context"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Echo succeeds only if UDP works in both directions.
func TestEcho(t *testing.T) {
	runJoined(t, 3, func(w *sim) {
		echo := func(timeout time.Duration) error {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			return w.peers[0].Echo(ctx, w.all[1])
		}
		if err := echo(time.Second); err != nil {
			t.Error(err)
		}
		for _, from := range []int{0, 1} {
			w.lan.partition(func(f, _ overlay.NodeID) bool { return f == w.all[from] })
			if echo(time.Second) == nil {
				t.Errorf("Echo succeeded although packets from node %d are dropped", from)
			}
			w.lan.heal()
		}
		w.peers[1].stop()
		if echo(time.Minute) == nil { // memberlist declares it dead first
			t.Error("Echo to a stopped node succeeded")
		}
		if left := len(w.peers[0].pushes.pending); left > 0 {
			t.Errorf("%d pushes are still pending", left)
		}
	})
}
