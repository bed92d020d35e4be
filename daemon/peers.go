//go:build linux

package daemon

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// peerKeeper reconnects this node to its gossip peers and persists their node records.
type peerKeeper struct {
	m *member

	complete peerView                     // the last view in which no peer was missing
	joined   map[overlay.NodeID]time.Time // when each new node was first missing
	nextSeek time.Time                    // no missing peer is contacted before this time

	saved        map[overlay.NodeID]string // signatures of the node records on disk
	savedVersion uint64                    // gossip's PeersVersion at the last save
	nextSave     time.Time                 // no records are saved before this time
}

// peerView identifies what this node knows about its peers, so that periodic work whose cost grows
// with their number can be skipped while nothing changes.
type peerView struct {
	state   *overlay.ClusterState
	version uint64
}

func (m *member) peerView() peerView {
	return peerView{state: m.state(), version: m.gossip.Load().PeersVersion()}
}

func newPeerKeeper(m *member) *peerKeeper {
	k := &peerKeeper{m: m, joined: map[overlay.NodeID]time.Time{}}
	for id := range m.state().Nodes {
		k.joined[id] = time.Time{}
	}
	return k
}

const (
	// reconnectInterval is how often a node retries missing peers and saves changed node records.
	reconnectInterval = time.Second

	// All nodes miss the same peer, and one of them finding it is enough. The more there are, the less
	// often workers retry, and the more time a new node gets to announce itself.
	seekIntervalPerNode = 50 * time.Millisecond
	maxSeekInterval     = 10 * time.Second

	// Each save writes the records of all nodes, so the interval between saves grows with their number.
	saveIntervalPerNode = 60 * time.Millisecond
	maxSaveInterval     = time.Minute
	saveRetryInterval   = 10 * time.Second
)

// seekInterval returns the mean pause after a worker has sought a missing peer, and the time that a new
// node gets before it is sought. It is a number of whole rounds, which may be zero.
func seekInterval(nodes int) time.Duration {
	return min(time.Duration(nodes)*seekIntervalPerNode, maxSeekInterval).Truncate(reconnectInterval)
}

// run reconnects to missing peers and saves their node records until ctx is canceled.
func (k *peerKeeper) run(ctx context.Context) error {
	for {
		k.reconnect(ctx)
		k.discoverManagers()
		if time.Now().After(k.nextSave) {
			if err := k.saveRecords(); err != nil {
				lasting.Warn(k.m.log, saveRetryInterval, "failed to save peer node records; retrying", "err", err)
				k.nextSave = time.Now().Add(saveRetryInterval)
			}
		}

		select {
		case <-ctx.Done():
			// Save once more: a node that is about to restart on a new address needs current
			// addresses to find its peers.
			return k.saveRecords()
		case <-wake.Tick(reconnectInterval):
		}
	}
}

// newestNodes returns the newer record of each node. The stored records survive a power failure, but
// they are saved late, so only the journal has those that the kernel's entries were derived from.
func newestNodes(
	stored, journaled map[overlay.NodeID]overlay.SignedNode, trust overlay.Trust,
) map[overlay.NodeID]overlay.SignedNode {
	newest := map[overlay.NodeID]overlay.SignedNode{}
	maps.Copy(newest, stored)

	for id, signed := range journaled {
		if bytes.Equal(signed.Record.Body, stored[id].Record.Body) {
			continue
		}
		var old overlay.NodeRecord
		_ = stored[id].Record.Decode(overlay.DomainNodeRecord, &old) // its number is 0 if there is none
		record, _, err := trust.CheckNode(trust.CurrentNode(signed, id))
		if err == nil && record.Node == id && record.Number > old.Number {
			newest[id] = signed
		}
	}
	return newest
}

// orderSavedNodes sorts saved node records so that those whose address matches the cluster state
// come first, and win if two nodes claim one address. Each record gets its identity from the
// cluster state, because the key that signed the saved one may have been rotated out.
func orderSavedNodes(
	records map[overlay.NodeID]overlay.SignedNode, nodes map[overlay.NodeID]overlay.Node,
) []overlay.SignedNode {
	rank := map[overlay.NodeID]int{} // 0 if the address matches
	for id, signed := range records {
		var record overlay.NodeRecord
		err := signed.Record.Decode(overlay.DomainNodeRecord, &record)
		if err != nil || nodes[id].Gossip.Addr() != record.DataPath() {
			rank[id] = 1
		}
	}
	ids := slices.SortedFunc(maps.Keys(records), func(a, b overlay.NodeID) int {
		return cmp.Or(rank[a]-rank[b], cmp.Compare(nodes[a].Number, nodes[b].Number))
	})

	ordered := make([]overlay.SignedNode, len(ids))
	for i, id := range ids {
		ordered[i] = overlay.Trust{Nodes: nodes}.CurrentNode(records[id], id)
	}
	return ordered
}

// reconnect contacts one node that is missing from the gossip membership. If no peer is alive, it
// tries every node until one responds, managers first: otherwise nodes that join at the same time
// could connect only to each other.
func (k *peerKeeper) reconnect(ctx context.Context) {
	m, g := k.m, k.m.gossip.Load()
	view := m.peerView()
	if view == k.complete || time.Now().Before(k.nextSeek) {
		return
	}
	state, self := view.state, m.nodeID()

	alive := map[overlay.NodeID]bool{}
	for _, p := range g.Peers() {
		if g.IsMember(p.Node) {
			alive[p.Node] = true
		}
	}
	missing := slices.Collect(maps.Keys(state.Nodes)) // map order is random enough
	missing = slices.DeleteFunc(missing, func(id overlay.NodeID) bool { return id == self || alive[id] })
	if len(missing) == 0 {
		k.complete = view
		return
	}

	isIsolated := len(alive) == 0
	if isIsolated {
		managersFirst(missing, state)
	} else {
		missing = k.withoutNewNodes(missing, state)
		if state.Nodes[self].Role != overlay.Manager {
			interval := seekInterval(len(state.Nodes))
			k.nextSeek = time.Now().Add(interval/2 + rand.N(interval+1))
		}
	}

	for _, id := range missing {
		err := g.JoinNode(ctx, id, k.gossipAddrs(id, state))
		if err == nil || !isIsolated || ctx.Err() != nil {
			return
		}
		m.log.Debug("peer is unreachable", "node", id, "err", err)
	}
}

// gossipAddrs returns the addresses at which a node may be listening, the most likely first.
func (k *peerKeeper) gossipAddrs(id overlay.NodeID, state *overlay.ClusterState) []netip.AddrPort {
	var addrs []netip.AddrPort
	if record, ok := k.m.gossip.Load().Record(id); ok { // usually newer than the cluster state
		addrs = append(addrs, record.Gossip)
	}
	if registered := state.Nodes[id].Gossip; !slices.Contains(addrs, registered) {
		addrs = append(addrs, registered)
	}
	return slices.DeleteFunc(addrs, func(a netip.AddrPort) bool { return !a.IsValid() })
}

// withoutNewNodes removes the nodes that joined less than seekInterval ago.
func (k *peerKeeper) withoutNewNodes(ids []overlay.NodeID, state *overlay.ClusterState) []overlay.NodeID {
	maps.DeleteFunc(k.joined, func(id overlay.NodeID, _ time.Time) bool { return state.Removed(id) })
	return slices.DeleteFunc(ids, func(id overlay.NodeID) bool {
		if _, ok := k.joined[id]; !ok {
			k.joined[id] = time.Now()
		}
		return time.Since(k.joined[id]) < seekInterval(len(state.Nodes))
	})
}

// managersFirst moves managers to the front, and otherwise preserves the order.
func managersFirst(nodes []overlay.NodeID, state *overlay.ClusterState) {
	rank := func(id overlay.NodeID) int {
		if state.Nodes[id].Role == overlay.Manager {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(nodes, func(a, b overlay.NodeID) int { return rank(a) - rank(b) })
}

// discoverManagers offers the client gossip peers that are missing from the cluster state as
// possible managers, while no known manager is reachable. This happens when all managers were
// replaced while the node was offline, or when the cluster was restored from a backup. The client
// recognizes non-managers by their certificates.
func (k *peerKeeper) discoverManagers() {
	m := k.m
	if source, _ := m.watcher.Load().Source(); source != "" {
		return
	}
	for id, record := range m.gossip.Load().Nodes() {
		if _, isListed := m.state().Nodes[id]; !isListed && record.Control.IsValid() {
			m.client.Remember(rpc.Manager{ID: id, Control: record.Control})
		}
	}
}

// saveRecords saves the node records if any has changed.
func (k *peerKeeper) saveRecords() error {
	g := k.m.gossip.Load()
	version := g.PeersVersion()
	if version == k.savedVersion {
		return nil
	}
	return k.save(g.SignedNodes(), version)
}

// save writes the records of a version, unless the same ones are on disk.
func (k *peerKeeper) save(nodes map[overlay.NodeID]overlay.SignedNode, version uint64) error {
	signatures := map[overlay.NodeID]string{}
	for id, s := range nodes {
		signatures[id] = string(s.Record.Sig)
	}

	if !maps.Equal(signatures, k.saved) {
		if err := k.m.core.store.SaveNodes(nodes); err != nil {
			return err
		}
		k.nextSave = time.Now().Add(min(time.Duration(len(nodes))*saveIntervalPerNode, maxSaveInterval))
	}
	k.saved, k.savedVersion = signatures, version
	return nil
}
