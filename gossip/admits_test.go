package gossip

import (
	"sync/atomic"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A node that a policy excludes still has a valid lease, but gets no records by push or by exchange.
func TestExcludedNodeGetsNoRecords(t *testing.T) {
	a, b := twoNodes(t, true)
	var admitted atomic.Bool
	a.records.mu.Lock()
	a.records.admits = func(_ overlay.NetworkID, id overlay.NodeID) bool { return id != nodeB || admitted.Load() }
	a.records.mu.Unlock()
	if _, err := a.Publish(t.Context(), blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA)); err != nil {
		t.Fatal(err)
	}
	for want := range 2 {
		admitted.Store(want == 1)
		if err := b.Sync(t.Context(), blue, lease(t, nodeB)); err != nil {
			t.Fatal(err)
		}
		if got := len(b.Claims(blue)); got != want {
			t.Errorf("admitted: %v; the node has %d records, want %d", admitted.Load(), got, want)
		}
	}
}
