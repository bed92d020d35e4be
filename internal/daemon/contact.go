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

// contact keeps this node in touch with the others.
type contact struct {
	m    *member
	kept map[overlay.NodeID]string // digests of what is on the disk of others
}

// contactEvery is how often a node that knows of others and reaches none tries again, and
// how often it keeps what it has heard of them.
const contactEvery = time.Second

// run looks for members while this node knows none that lives, and keeps what nodes say of
// themselves on the disk.
func (c *contact) run(ctx context.Context) error {
	tick := time.NewTicker(contactEvery)
	defer tick.Stop()
	for {
		c.seek(ctx)
		c.guess()
		if err := c.keep(); err != nil {
			c.m.log.Warn("keep what other nodes say of themselves", "err", err)
		}
		select {
		case <-ctx.Done():
			// Who goes on at another address in a moment must know where the others are by then.
			return c.keep()
		case <-tick.C:
		}
	}
}

// rowsFirst puts first what nodes say whose rows agree: of an address that two claim, it is theirs.
// Each has the identity of its row, since the key that signed the one on the disk may be gone.
func rowsFirst(
	said map[overlay.NodeID]overlay.SignedNode, rows map[overlay.NodeID]overlay.Node,
) []overlay.SignedNode {
	late := func(id overlay.NodeID) int {
		var r overlay.NodeRecord
		if said[id].Record.Decode(overlay.DomainNodeRecord, &r) == nil &&
			rows[id].Gossip.Addr() == r.DataPath() {
			return 0
		}
		return 1
	}
	ids := slices.SortedFunc(maps.Keys(said), func(a, b overlay.NodeID) int {
		return cmp.Or(late(a)-late(b), cmp.Compare(rows[a].Number, rows[b].Number))
	})
	out := make([]overlay.SignedNode, len(ids))
	for i, id := range ids {
		out[i] = overlay.Trust{Nodes: rows}.CurrentNode(said[id], id)
	}
	return out
}

// seek looks for a node that membership lacks: one, or all while it has none. Managers come first
// then: nodes that join at the same time could make contact with each other alone.
func (c *contact) seek(ctx context.Context) {
	m := c.m
	f, g, self := m.facts(), m.gossip.Load(), m.cred.Identity().Node
	alive := map[overlay.NodeID]bool{}
	for _, p := range g.Peers() {
		if p.State == "alive" || p.State == "suspect" {
			alive[p.Node] = true
		}
	}
	lacks := slices.Collect(maps.Keys(f.Nodes)) // in an order that is random enough
	if len(alive) == 0 {
		managersFirst(lacks, f)
	}
	for _, id := range lacks {
		n := f.Nodes[id]
		if id == self || alive[id] {
			continue
		}
		var at []netip.AddrPort
		if r, ok := g.Record(id); ok { // newer than the row, most of the time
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
		m.log.Debug("a member does not answer", "node", id, "err", err)
	}
}

// managersFirst puts managers first, and leaves the order else as it is.
func managersFirst(nodes []overlay.NodeID, f *overlay.Facts) {
	place := func(id overlay.NodeID) int {
		if f.Nodes[id].Role == overlay.Manager {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(nodes, func(a, b overlay.NodeID) int { return place(a) - place(b) })
}

// guess has this node ask nodes of which the facts do not know for newer ones, while no manager
// answers that they name: all were replaced while it was away, or the cluster was restored from a
// backup. Who is no manager is recognised by its certificate.
func (c *contact) guess() {
	m := c.m
	if source, _ := m.watcher.Source(); source != "" {
		return
	}
	for id, r := range m.gossip.Load().Nodes() {
		if _, known := m.facts().Nodes[id]; !known && r.Control.IsValid() {
			m.client.Meet(rpc.Manager{ID: id, Control: r.Control})
		}
	}
}

func (c *contact) keep() error {
	nodes, changed := c.m.gossip.Load().SignedNodes(), false
	for id, s := range nodes {
		if d := s.Record.Digest(); c.kept[id] != d {
			c.kept[id], changed = d, true
		}
	}
	if !changed {
		return nil
	}
	return c.m.core.store.SaveNodes(nodes)
}
