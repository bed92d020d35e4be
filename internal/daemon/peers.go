//go:build linux

package daemon

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// peerKeeper reconnects this node to its gossip peers and persists their node records.
type peerKeeper struct {
	m *member

	complete peerView                     // the last view in which no peer was missing
	joined   map[overlay.NodeID]time.Time // when each new node was first missing
	nextSeek time.Time

	saved        map[overlay.NodeID]string // signatures of the node records on disk
	savedVersion uint64                    // gossip's PeersVersion at the last save
	nextSave     time.Time
}

// peerView identifies what this node knows about its peers, so that periodic work whose cost grows
// with their number can be skipped while nothing changes.
type peerView struct {
	state   *overlay.ClusterState
	version uint64
}

func (m *member) peerView() peerView { return peerView{m.state(), m.gossip.Load().PeersVersion()} }

func newPeerKeeper(m *member) *peerKeeper {
	c := &peerKeeper{m: m, joined: map[overlay.NodeID]time.Time{}}
	for id := range m.state().Nodes {
		c.joined[id] = time.Time{}
	}
	return c
}

const (
	// reconnectInterval is how often a node retries missing peers and saves changed node records.
	reconnectInterval = time.Second

	// In a large cluster, all nodes miss the same peer, and one of them finding it is enough. Workers
	// therefore retry less often, and a new node gets some time to announce itself.
	workerSeekInterval = 10 * time.Second
	joinGracePeriod    = 10 * time.Second

	// Each save writes the records of all nodes, so in a large cluster the interval between saves
	// grows with their number.
	saveIntervalPerNode = 500 * time.Millisecond
	maxSaveInterval     = time.Minute
)

// run reconnects to missing peers and saves their node records until ctx is canceled.
func (c *peerKeeper) run(ctx context.Context) error {
	for {
		c.reconnect(ctx)
		c.discoverManagers()
		if time.Now().After(c.nextSave) {
			if err := c.saveRecords(); err != nil {
				c.m.log.Warn("failed to save peer node records", "err", err)
			}
		}
		select {
		case <-ctx.Done():
			// Save once more: a node that is about to restart on a new address needs current
			// addresses to find its peers.
			return c.saveRecords()
		case <-wake.Tick(reconnectInterval):
		}
	}
}

// orderSavedNodes sorts saved node records so that those whose address matches the cluster state
// come first, and win if two nodes claim one address. Each record gets its identity from the
// cluster state, because the key that signed the saved one may have been rotated out.
func orderSavedNodes(
	records map[overlay.NodeID]overlay.SignedNode, rows map[overlay.NodeID]overlay.Node,
) []overlay.SignedNode {
	late := map[overlay.NodeID]int{}
	for id, s := range records {
		var r overlay.NodeRecord
		if s.Record.Decode(overlay.DomainNodeRecord, &r) != nil || rows[id].Gossip.Addr() != r.DataPath() {
			late[id] = 1
		}
	}
	ids := slices.SortedFunc(maps.Keys(records), func(a, b overlay.NodeID) int {
		return cmp.Or(late[a]-late[b], cmp.Compare(rows[a].Number, rows[b].Number))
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
	view, g, self := m.peerView(), m.gossip.Load(), m.cred.Identity().Node
	if view == c.complete || time.Now().Before(c.nextSeek) {
		return
	}
	f := view.state
	alive := map[overlay.NodeID]bool{}
	for _, p := range g.Peers() {
		if g.IsMember(p.Node) {
			alive[p.Node] = true
		}
	}
	candidates := slices.Collect(maps.Keys(f.Nodes)) // map order is random enough
	candidates = slices.DeleteFunc(candidates, func(id overlay.NodeID) bool { return id == self || alive[id] })
	if len(candidates) == 0 {
		c.complete = view
		return
	}
	if g.IsLarge() && len(alive) > 0 {
		candidates = c.withoutNewNodes(candidates, f)
		if f.Nodes[self].Role != overlay.Manager {
			c.nextSeek = time.Now().Add(workerSeekInterval/2 + rand.N(workerSeekInterval))
		}
	}
	if len(alive) == 0 {
		managersFirst(candidates, f)
	}
	for _, id := range candidates {
		n := f.Nodes[id]
		var at []netip.AddrPort
		if r, ok := g.Record(id); ok { // usually newer than the cluster state
			at = append(at, r.Gossip)
		}
		if !slices.Contains(at, n.Gossip) {
			at = append(at, n.Gossip)
		}
		at = slices.DeleteFunc(at, func(a netip.AddrPort) bool { return !a.IsValid() })
		err := g.JoinNode(ctx, id, at)
		if err == nil || len(alive) > 0 || ctx.Err() != nil {
			return
		}
		m.log.Debug("peer is unreachable", "node", id, "err", err)
	}
}

// withoutNewNodes removes the nodes that joined less than joinGracePeriod ago.
func (c *peerKeeper) withoutNewNodes(nodes []overlay.NodeID, f *overlay.ClusterState) []overlay.NodeID {
	maps.DeleteFunc(c.joined, func(id overlay.NodeID, _ time.Time) bool { return f.Removed(id) })
	return slices.DeleteFunc(nodes, func(id overlay.NodeID) bool {
		if _, known := c.joined[id]; !known {
			c.joined[id] = time.Now()
		}
		return time.Since(c.joined[id]) < joinGracePeriod
	})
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
			m.client.Remember(rpc.Manager{ID: id, Control: r.Control})
		}
	}
}

// saveRecords saves the node records if any has changed.
func (c *peerKeeper) saveRecords() error {
	g := c.m.gossip.Load()
	version := g.PeersVersion()
	if version == c.savedVersion {
		return nil
	}
	nodes, signatures := g.SignedNodes(), map[overlay.NodeID]string{}
	for id, s := range nodes {
		signatures[id] = string(s.Record.Sig)
	}
	changed := !maps.Equal(signatures, c.saved)
	c.saved, c.savedVersion = signatures, version
	if !changed {
		return nil
	}
	if g.IsLarge() {
		c.nextSave = time.Now().Add(min(time.Duration(len(nodes))*saveIntervalPerNode, maxSaveInterval))
	}
	return c.m.core.store.SaveNodes(nodes)
}
