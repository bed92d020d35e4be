package rpc

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// A worker signals and saves the joins of others later, and all else at once.
func TestJoinsAreBatched(t *testing.T) {
	self, other, added := nodeID(0), nodeID(1), nodeID(999)
	node := func(id overlay.NodeID, r overlay.Role) []overlay.Node { return []overlay.Node{{ID: id, Role: r}} }
	lease := func(id overlay.NodeID) []overlay.LeaseRow { return []overlay.LeaseRow{{Network: "blue", Node: id}} }
	for _, c := range []struct {
		name    string
		nodes   int
		delta   overlay.Delta
		batched bool
	}{
		{"new worker", 50, overlay.Delta{Nodes: node(added, overlay.Worker), Leases: lease(added)}, true},
		{"small cluster", 3, overlay.Delta{Nodes: node(added, overlay.Worker)}, true},
		{"new manager", 50, overlay.Delta{Nodes: node(added, overlay.Manager)}, false},
		{"changed node", 50, overlay.Delta{Nodes: node(other, overlay.Worker)}, false},
		{"own lease", 50, overlay.Delta{Leases: lease(self)}, false},
		{"changed lease", 50, overlay.Delta{Leases: lease(other)}, false},
		{"also new keys", 50, overlay.Delta{Leases: lease(added), GossipKeys: [][]byte{{1}}}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &overlay.ClusterState{
					Nodes:  map[overlay.NodeID]overlay.Node{},
					Leases: map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{"blue": {other: {}}},
				}
				for i := range c.nodes {
					f.Nodes[nodeID(i)] = overlay.Node{ID: nodeID(i), Role: overlay.Worker}
				}
				w := &Watcher{
					WatcherConfig: WatcherConfig{Self: self, Client: NewClient("", nil, nil), Store: &disk{}},
					changed:       wake.New(), unsaved: wake.New(), newer: make(chan struct{}), clusterState: f,
				}
				c.delta.V, c.delta.Revision = 1, 1
				if err := w.apply(c.delta); err != nil || w.ClusterState().Revision != 1 {
					t.Fatalf("revision %d, %v", w.ClusterState().Revision, err)
				}
				begun := time.Now()
				<-w.changed
				signaled := time.Since(begun)
				<-w.unsaved
				if saved := time.Since(begun); signaled > 0 != c.batched || saved > 0 != c.batched || signaled > maxJoinBatch {
					t.Errorf("signaled after %v and saved after %v; want a delay: %v", signaled, saved, c.batched)
				}
			})
		})
	}
}

// Workers share the managers evenly, and a few workers all keep their first choice.
func TestWorkersShareManagers(t *testing.T) {
	state := &overlay.ClusterState{Nodes: map[overlay.NodeID]overlay.Node{}}
	for i := range 6 * workersPerTurn {
		node := overlay.Node{ID: nodeID(i), Number: uint32(i), Role: overlay.Worker}
		if i < 3 {
			node.Role = overlay.Manager
		}
		state.Nodes[node.ID] = node
	}

	streams := map[overlay.NodeID]int{}
	for i := 3; i < len(state.Nodes); i++ {
		client := NewClient("", nil, nil)
		if _, err := NewWatcher(WatcherConfig{Self: nodeID(i), Client: client, Store: &disk{}, First: state}); err != nil {
			t.Fatal(err)
		}
		streams[client.Managers()[0].ID]++
		if i < workersPerTurn && len(streams) > 1 {
			t.Fatalf("worker %d starts with another manager than the earlier ones", i)
		}
	}
	for i := range 3 {
		if n := streams[nodeID(i)]; n < 2*workersPerTurn-3 {
			t.Errorf("manager %d has %d of %d streams", i, n, len(state.Nodes)-3)
		}
	}
}
