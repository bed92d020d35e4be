package rpc

import (
	"context"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A node with a diverged history gets the full state instead of deltas. A manager that must first
// recover from the node sends it nothing.
func TestWatchFromAnotherHistory(t *testing.T) {
	c := newCluster(t)
	m := c.serve(overlay.Manager, newStub())
	m.clusterState.Digest = "here"
	m.put(5, overlay.Node{ID: nodeID(1), Name: "a"})
	had := func(digest string) *disk {
		lost := overlay.Node{ID: nodeID(2), Name: "lost", Index: 4}
		return &disk{f: &overlay.ClusterState{
			V: 1, Level: 1, Reads: overlay.Level, Place: place, Revision: 5, Digest: digest, Nodes: map[overlay.NodeID]overlay.Node{lost.ID: lost},
		}}
	}
	w, _ := watching(t, c.node(overlay.Worker), had("there"), nil, m)
	eventually(t, "only the manager's state", func() bool {
		f := w.ClusterState()
		return f.Digest == "here" && len(f.Nodes) == 1 && f.Nodes[nodeID(1)].Name == "a"
	})
	m.put(6, overlay.Node{ID: nodeID(3), Name: "c"})
	eventually(t, "later deltas", func() bool { return len(w.ClusterState().Nodes) == 2 })

	same, _ := watching(t, c.node(overlay.Worker), had("rejected"), nil, m)
	eventually(t, "the manager to refuse the watch", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.historyChecks["rejected"] > 1
	})
	if f := same.ClusterState(); f.Revision != 5 || f.Nodes[nodeID(2)].Name != "lost" {
		t.Errorf("the refused node received revision %d", f.Revision)
	}
}

func (s *fakeBackend) Learn(context.Context, LateState) (uint64, error) { return 0, nil }
