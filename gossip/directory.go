package gossip

import (
	"bytes"
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/overlay"
)

// directory is who is where: what nodes say of themselves, and which were removed.
type directory struct {
	self      overlay.NodeID
	trust     func() overlay.Trust
	log       *slog.Logger
	counters  *counters
	revisions *revisions
	surpassed chan uint64

	mu        sync.Mutex
	nodes     map[overlay.NodeID]nodeEntry
	addresses addressOwners
	removals  map[overlay.NodeID]overlay.Signed
}

// nodeEntry is what a node said of itself, checked.
type nodeEntry struct {
	signed overlay.SignedNode
	record overlay.NodeRecord
}

// digest tells one record of a node from another of the same number.
func (e nodeEntry) digest() string { return e.signed.Record.Digest()[:16] }

func newDirectory(c Config, counters *counters, revisions *revisions) *directory {
	return &directory{
		self: c.Self, trust: c.Trust, log: c.Log, counters: counters, revisions: revisions,
		surpassed: make(chan uint64, 1),
		nodes:     map[overlay.NodeID]nodeEntry{},
		addresses: addressOwners{},
		removals:  map[overlay.NodeID]overlay.Signed{},
	}
}

// Surpassed gives the number of a record of this node that another holds and that it does not know:
// its disk was set back. Others listen to what has a higher one.
func (d *directory) Surpassed() <-chan uint64 { return d.surpassed }

// Removals are the removals that are known.
func (d *directory) Removals() map[overlay.NodeID]overlay.Signed {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.removals)
}

// Nodes are the newest node records. A data-path address that was another node's first is left out.
func (d *directory) Nodes() map[overlay.NodeID]overlay.NodeRecord {
	d.mu.Lock()
	defer d.mu.Unlock()
	out := make(map[overlay.NodeID]overlay.NodeRecord, len(d.nodes))
	for id, e := range d.nodes {
		out[id] = d.withoutConflicts(e.record)
	}
	return out
}

// Record is a node's newest record, as in Nodes.
func (d *directory) Record(id overlay.NodeID) (r overlay.NodeRecord, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e, ok := d.nodes[id]
	return d.withoutConflicts(e.record), ok
}

// SignedNodes are the newest node records as they were signed.
func (d *directory) SignedNodes() map[overlay.NodeID]overlay.SignedNode {
	trust := d.trust()
	d.mu.Lock()
	defer d.mu.Unlock()
	out := make(map[overlay.NodeID]overlay.SignedNode, len(d.nodes))
	for id, e := range d.nodes {
		out[id] = trust.CurrentNode(e.signed, id)
	}
	return out
}

// Conflicts has a line for each data-path address that several nodes claim.
func (d *directory) Conflicts() (lines []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for a, ids := range d.addresses {
		for _, late := range ids[1:] {
			first, second := d.nameOf(ids[0]), d.nameOf(late)
			lines = append(lines, fmt.Sprintf("nodes %s and %s both say that they are at %s; %s had it first and keeps it; give %s another address, or remove %s with `heddle node rm %s` if it is gone for good: until then the workloads of %s are out of reach",
				first, second, a, first, second, first, first, second))
		}
	}
	slices.Sort(lines)
	return lines
}

// withoutConflicts is a node's record, without an address that belongs to another; what this node
// says of itself always counts here. The caller holds mu.
func (d *directory) withoutConflicts(r overlay.NodeRecord) overlay.NodeRecord {
	if r.Node != d.self && !d.addresses.isOwner(r.Node, r.DataPath()) {
		r.DataPath4, r.DataPath6 = netip.Addr{}, netip.Addr{}
	}
	return r
}

// name is what people call a node: as the managers have it, since a record may have another's name.
func (d *directory) name(id overlay.NodeID) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.nameOf(id)
}

// nameOf is name for who holds mu.
func (d *directory) nameOf(id overlay.NodeID) string {
	return cmp.Or(d.trust().Nodes[id].Name, d.nodes[id].record.Name, id.Short())
}

// gossipAddress is where a node's gossip answers by its own word; invalid while that is not here.
func (d *directory) gossipAddress(id overlay.NodeID) netip.AddrPort {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.nodes[id].record.Gossip
}

// whereabouts is where a node's gossip answers, by its own word or else by the managers'.
func (d *directory) whereabouts(id overlay.NodeID) (at netip.AddrPort, there bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e, ok := d.nodes[id]; ok {
		return e.record.Gossip, true
	}
	row, ok := d.trust().Nodes[id]
	return row.Gossip, ok
}

// others are the nodes that have said where they are, but for this one.
func (d *directory) others() map[overlay.NodeID]bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := map[overlay.NodeID]bool{}
	for id := range d.nodes {
		all[id] = true
	}
	delete(all, d.self)
	return all
}

// Removed says whether the managers' word that a node is out is known here. It may come before the
// facts.
func (d *directory) Removed(id overlay.NodeID) bool { return d.isRemoved(id) }

// isRemoved says whether a node's removal is known here.
func (d *directory) isRemoved(id overlay.NodeID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, out := d.removals[id]
	return out
}

// isRefused says whether a node is out of the cluster, by its removal or the managers' list.
func (d *directory) isRefused(id overlay.NodeID) bool {
	return d.isRemoved(id) || d.trust().Removed[id]
}

// dropRemoved takes removed nodes out of a set.
func (d *directory) dropRemoved(ids map[overlay.NodeID]bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id := range d.removals {
		delete(ids, id)
	}
}

// merge keeps a node record if it is genuine and newer. What this node is, only it says itself:
// own is true then.
func (d *directory) merge(s overlay.SignedNode, own bool) error {
	r, _, err := d.trust().CheckNode(s)
	if err != nil {
		d.counters.refused("node record", "", err)
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	known := d.nodes[r.Node]
	_, out := d.removals[r.Node]
	same := known.record.Number == r.Number
	switch {
	case out, known.record.Number > r.Number,
		same && bytes.Equal(known.signed.Record.Body, s.Record.Body):
		return nil
	case r.Node == d.self && !own:
		select {
		case <-d.surpassed: // by an older one
		default:
		}
		d.surpassed <- r.Number
		return nil
	case same: // the first that came stays, until its node says more
		return nil
	}
	d.addresses.changeAddress(r.Node, known.record.DataPath(), r.DataPath())
	d.nodes[r.Node] = nodeEntry{s, r}
	if a := r.DataPath(); !d.addresses.isOwner(r.Node, a) {
		d.log.Warn("a node claims a data-path address that another has; it stays with that one",
			"node", d.nameOf(r.Node), "addr", a, "held-by", d.nameOf(d.addresses[a][0]))
	}
	d.revisions.markChanged()
	return nil
}

// remove takes a removed node out, and says which, and whether that is news.
func (d *directory) remove(s overlay.Signed) (id overlay.NodeID, fresh bool, err error) {
	r, err := d.trust().CheckRemoval(s)
	if err != nil {
		d.counters.refused("removal", "", err)
		return "", false, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	_, known := d.removals[r.Node]
	d.removals[r.Node] = s // which another key may have signed
	if known {
		return r.Node, false, nil
	}
	d.addresses.changeAddress(r.Node, d.nodes[r.Node].record.DataPath(), netip.Addr{})
	delete(d.nodes, r.Node)
	d.revisions.markChanged()
	return r.Node, true, nil
}

// digest says in a frame which node records and removals are held.
func (d *directory) digest(f *frame) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f.Held = map[overlay.NodeID]uint64{}
	for id, e := range d.nodes {
		f.Held[id] = e.record.Number
	}
	if e, ok := d.nodes[d.self]; ok {
		f.Said = e.digest()
	}
	for _, s := range d.removals {
		f.Removals = append(f.Removals, s)
	}
}

// missing are the node records that the sender of f lacks, by what f says it holds, as far as there
// is room.
func (d *directory) missing(f frame) (nodes []overlay.SignedNode, more bool) {
	trust := d.trust()
	d.mu.Lock()
	defer d.mu.Unlock()
	room := maxNodes
	for id, e := range d.nodes {
		// What is held of the other itself it may have forgotten, and said something else
		// by that number.
		forgot := id == f.From && f.Said != "" && f.Said != e.digest() &&
			e.record.Number == f.Held[id]
		if e.record.Number <= f.Held[id] && !forgot {
			continue
		}
		if room -= size(e.signed.Identity) + size(e.signed.Record); room < 0 {
			return nodes, true
		}
		nodes = append(nodes, trust.CurrentNode(e.signed, id))
	}
	return nodes, false
}
