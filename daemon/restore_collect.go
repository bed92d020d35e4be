//go:build linux

package daemon

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// managerLossTimeout is how long nodes may take to notice that no manager is reachable. Until then
// they do not share their state with a manager that they do not know.
const managerLossTimeout = 12 * time.Second

// collectForRestore returns the state that the nodes in a backup have gained since it was taken. It
// fails if the cluster has a leader. It also fails if running nodes withhold their state, for
// example because they are connected to leaderless managers, unless force is set.
func collectForRestore(
	ctx context.Context, backup *cluster.ParsedBackup, id pki.Identity, control netip.AddrPort, force bool,
) (map[overlay.NodeID]overlay.Held, error) {
	state := *backup.ClusterState() // a copy, to which newer nodes are added
	client, err := newRestoreClient(backup, id, &state)
	if err != nil {
		return nil, err
	}
	client.At = control
	defer client.Close()

	httpjson.Waiting(ctx, "the cluster's nodes")
	start := time.Now()
	for {
		withLeader, running := probeNodes(ctx, client, &state)
		if len(withLeader) > 0 {
			return nil, overlay.Errorf(overlay.InUse,
				"cannot restore while the cluster is running: %s can reach managers that have a leader; to roll back to the backup, first stop the daemon on all managers",
				overlay.Several(slices.Sorted(maps.Values(withLeader))))
		}

		states := cluster.CollectState(ctx, client, &state, backup.Revision)
		var foundNodes bool
		state.Nodes, foundNodes = mergeNodes(state.Nodes, states)
		if foundNodes {
			continue // query them too
		}

		var withholding []string
		for node, name := range running {
			if _, reported := states[node]; !reported {
				withholding = append(withholding, name)
			}
		}
		if len(withholding) == 0 || force {
			states[id.Node] = overlay.Held{Revision: backup.Revision}
			return states, nil
		}

		slices.Sort(withholding)
		names := overlay.Several(withholding)
		if time.Since(start) > managerLossTimeout {
			return nil, overlay.Errorf(overlay.InUse,
				"cannot restore: running nodes do not accept this manager (%s); if they are connected to managers without a leader, run `heddle recover` on one of those, which loses less than a backup; if the CA was rotated after the backup, they must rejoin; add --force to restore without them",
				names)
		}
		httpjson.Waiting(ctx, names+" to notice that no manager is left")
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// newRestoreClient returns a client for the nodes in state, which presents a manager's certificate
// from the backup's CA. The caller must close it.
func newRestoreClient(
	backup *cluster.ParsedBackup, id pki.Identity, state *overlay.ClusterState,
) (*rpc.NodeClient, error) {
	id, err := backup.Manager(id, cluster.MaxRevision, time.Now())
	if err != nil {
		return nil, err
	}
	cred, err := pki.NewCredentials(id, neverRevoked, time.Now)
	if err != nil {
		return nil, err
	}

	controlAddr := func(node overlay.NodeID) (netip.AddrPort, bool) {
		row, ok := state.Nodes[node]
		return row.Control, ok
	}
	return rpc.NewNodeClient(cred, nil, controlAddr), nil
}

// mergeNodes returns nodes updated with the newer entries in states, and whether there were any.
func mergeNodes(
	nodes map[overlay.NodeID]overlay.Node, states map[overlay.NodeID]overlay.Held,
) (merged map[overlay.NodeID]overlay.Node, changed bool) {
	merged = maps.Clone(nodes)
	for _, state := range states {
		for id, n := range state.Nodes {
			if n.Index > merged[id].Index {
				merged[id], changed = n, true
			}
		}
	}
	return merged, changed
}

// probeNodes returns the names of the nodes that can reach managers with a leader, and of all nodes
// that are running.
func probeNodes(
	ctx context.Context, client *rpc.NodeClient, state *overlay.ClusterState,
) (withLeader, running map[overlay.NodeID]string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	withLeader, running = map[overlay.NodeID]string{}, map[overlay.NodeID]string{}
	var wg sync.WaitGroup
	var mu sync.Mutex
	for id, n := range state.Nodes {
		if id == client.Self() {
			continue
		}
		wg.Go(func() {
			hasLeader, isRunning := client.HasLeader(ctx, id)
			mu.Lock()
			defer mu.Unlock()
			if isRunning {
				running[id] = n.Name
			}
			if hasLeader {
				withLeader[id] = n.Name
			}
		})
	}
	wg.Wait()
	return withLeader, running
}
