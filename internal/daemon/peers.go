//go:build linux

package daemon

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// peerKeeper reconnects this node to its gossip peers and persists their node records.
type peerKeeper struct {
	m     *member
	saved map[overlay.NodeID]string // digests of the node records on disk
}

// reconnectInterval is how often a node retries missing peers and saves changed node records.
const reconnectInterval = time.Second

// run reconnects to missing peers and saves their node records until ctx is canceled.
func (c *peerKeeper) run(ctx context.Context) error {
	tick := time.NewTicker(reconnectInterval)
	defer tick.Stop()
	for {
		c.reconnect(ctx)
		c.discoverManagers()
		if err := c.saveRecords(); err != nil {
			c.m.log.Warn("failed to save peer node records", "err", err)
		}
		select {
		case <-ctx.Done():
			// Save once more: a node that is about to restart on a new address needs current
			// addresses to find its peers.
			return c.saveRecords()
		case <-tick.C:
		}
	}
}

// orderSavedNodes sorts saved node records so that those whose address matches the cluster state
// come first, and win if two nodes claim one address. Each record gets its identity from the
// cluster state, because the key that signed the saved one may have been rotated out.
func orderSavedNodes(
	records map[overlay.NodeID]overlay.SignedNode, rows map[overlay.NodeID]overlay.Node,
) []overlay.SignedNode {
	late := func(id overlay.NodeID) int {
		var r overlay.NodeRecord
		if records[id].Record.Decode(overlay.DomainNodeRecord, &r) == nil &&
			rows[id].Gossip.Addr() == r.DataPath() {
			return 0
		}
		return 1
	}
	ids := slices.SortedFunc(maps.Keys(records), func(a, b overlay.NodeID) int {
		return cmp.Or(late(a)-late(b), cmp.Compare(rows[a].Number, rows[b].Number))
	})
	out := make([]overlay.SignedNode, len(ids))
	for i, id := range ids {
		out[i] = overlay.Trust{Nodes: rows}.CurrentNode(records[id], id)
	}
	return out
}

// reconnect contacts one node that is missing from the gossip membership. If no peer is alive, it
// tries every node until one responds, managers first: otherwise nodes that join at the same time
// could connect only to each other.
func (c *peerKeeper) reconnect(ctx context.Context) {
	m := c.m
	f, g, self := m.state(), m.gossip.Load(), m.cred.Identity().Node
	alive := map[overlay.NodeID]bool{}
	for _, p := range g.Peers() {
		if p.State == "alive" || p.State == "suspect" {
			alive[p.Node] = true
		}
	}
	candidates := slices.Collect(maps.Keys(f.Nodes)) // map order is random enough
	if len(alive) == 0 {
		managersFirst(candidates, f)
	}
	for _, id := range candidates {
		n := f.Nodes[id]
		if id == self || alive[id] {
			continue
		}
		var at []netip.AddrPort
		if r, ok := g.Record(id); ok { // usually newer than the cluster state
			at = append(at, r.Gossip)
		}
		if !slices.Contains(at, n.Gossip) {
			at = append(at, n.Gossip)
		}
		at = slices.DeleteFunc(at, func(a netip.AddrPort) bool { return !a.IsValid() })
		err := g.Seek(ctx, id, at)
		if err == nil || len(alive) > 0 || ctx.Err() != nil {
			return
		}
		m.log.Debug("peer is unreachable", "node", id, "err", err)
	}
}

// managersFirst moves managers to the front, and otherwise preserves the order.
func managersFirst(nodes []overlay.NodeID, f *overlay.ClusterState) {
	place := func(id overlay.NodeID) int {
		if f.Nodes[id].Role == overlay.Manager {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(nodes, func(a, b overlay.NodeID) int { return place(a) - place(b) })
}

// discoverManagers offers the client gossip peers that are missing from the cluster state as
// possible managers, while no known manager is reachable. This happens when all managers were
// replaced while the node was offline, or when the cluster was restored from a backup. The client
// recognizes non-managers by their certificates.
func (c *peerKeeper) discoverManagers() {
	m := c.m
	if source, _ := m.watcher.Load().Source(); source != "" {
		return
	}
	for id, r := range m.gossip.Load().Nodes() {
		if _, known := m.state().Nodes[id]; !known && r.Control.IsValid() {
			m.client.Meet(rpc.Manager{ID: id, Control: r.Control})
		}
	}
}

func (c *peerKeeper) saveRecords() error {
	nodes, changed := c.m.gossip.Load().SignedNodes(), false
	for id, s := range nodes {
		if d := s.Record.Digest(); c.saved[id] != d {
			c.saved[id], changed = d, true
		}
	}
	if !changed {
		return nil
	}
	return c.m.core.store.SaveNodes(nodes)
}
