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
	"sync/atomic"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
)

// directory holds the node records and removals.
type directory struct {
	self       overlay.NodeID
	trust      func() overlay.Trust
	log        *slog.Logger
	counters   *counters
	revisions  *revisions
	paths      *paths.Paths
	journal    *recordJournal
	superseded chan uint64
	version    atomic.Uint64 // counts changes to the node records

	mu        sync.Mutex
	nodes     map[overlay.NodeID]nodeEntry
	addresses addressOwners
	removals  map[overlay.NodeID]overlay.Signed
	// signatures maps the signatures of the stored records and removals to their nodes, so that
	// duplicates are not verified again.
	signatures map[string]overlay.NodeID
}

// nodeEntry is a verified node record.
type nodeEntry struct {
	signed overlay.SignedNode
	record overlay.NodeRecord
}

// digest distinguishes records of one node that have the same number.
func (e nodeEntry) digest() string { return e.signed.Record.Digest()[:16] }

func newDirectory(c Config, counters *counters, revisions *revisions) *directory {
	return &directory{
		self:       c.Self,
		trust:      c.Trust,
		log:        c.Log,
		counters:   counters,
		revisions:  revisions,
		paths:      c.Paths,
		journal:    &recordJournal{path: c.Journal, log: c.Log, changed: wake.New()},
		superseded: make(chan uint64, 1),
		nodes:      map[overlay.NodeID]nodeEntry{},
		addresses:  addressOwners{},
		removals:   map[overlay.NodeID]overlay.Signed{},
		signatures: map[string]overlay.NodeID{},
	}
}

// Superseded receives the number of a record of this node that a peer holds but this node does not
// know, which means that its disk was rolled back. Peers accept only records with a higher number.
func (d *directory) Superseded() <-chan uint64 { return d.superseded }

// Removals returns the known removals.
func (d *directory) Removals() map[overlay.NodeID]overlay.Signed {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.removals)
}

// Nodes returns the latest node records. It omits the data-path address of a NATed peer and one that
// another node claimed first, and substitutes the addresses that routes use.
func (d *directory) Nodes() map[overlay.NodeID]overlay.NodeRecord {
	d.mu.Lock()
	defer d.mu.Unlock()
	result := make(map[overlay.NodeID]overlay.NodeRecord, len(d.nodes))
	for id, e := range d.nodes {
		result[id] = d.paths.InUse(d.withoutConflicts(e.record))
	}
	return result
}

// NodesVersion changes whenever the result of Nodes or PeerRoutes does.
func (d *directory) NodesVersion() uint64 { return d.version.Load() }

// Record returns a node's latest record, filtered as in Nodes.
func (d *directory) Record(id overlay.NodeID) (r overlay.NodeRecord, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e, ok := d.nodes[id]
	return d.paths.InUse(d.withoutConflicts(e.record)), ok
}

// published returns a node's record, or else its addresses in the cluster state.
func (d *directory) published(id overlay.NodeID) (r overlay.NodeRecord, hasRecord bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e, ok := d.nodes[id]; ok {
		return d.withoutConflicts(e.record), true
	}
	node := d.trust().Nodes[id]
	return overlay.NodeRecord{Node: id, Control: node.Control, Gossip: node.Gossip}, false
}

// SignedNodes returns the latest node records in signed form.
func (d *directory) SignedNodes() map[overlay.NodeID]overlay.SignedNode {
	trust := d.trust()
	d.mu.Lock()
	defer d.mu.Unlock()
	result := make(map[overlay.NodeID]overlay.SignedNode, len(d.nodes))
	for id, e := range d.nodes {
		result[id] = trust.CurrentNode(e.signed, id)
	}
	return result
}

// signedSelf returns this node's record in signed form.
func (d *directory) signedSelf() overlay.SignedNode {
	trust := d.trust()
	d.mu.Lock()
	defer d.mu.Unlock()
	return trust.CurrentNode(d.nodes[d.self].signed, d.self)
}

// Conflicts returns a message for each data-path address that several nodes claim.
func (d *directory) Conflicts() (lines []string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for addr, ids := range d.addresses {
		for _, other := range ids[1:] {
			first, second := d.nameLocked(ids[0]), d.nameLocked(other)
			lines = append(lines, fmt.Sprintf(
				"nodes %s and %s both claim the address %s; %s claimed it first and keeps it; give %s another address, or, if %s is permanently gone, run `heddle node rm %s`; until then, the workloads on %s are unreachable",
				first, second, addr, first, second, first, first, second))
		}
	}

	slices.Sort(lines)
	return lines
}

// withoutConflicts clears a record's data-path addresses unless its node owns the one in use. This
// node's own record is never changed. The caller must hold mu.
func (d *directory) withoutConflicts(r overlay.NodeRecord) overlay.NodeRecord {
	if r.Node != d.self && (r.NATed() || !d.addresses.isOwner(r.Node, r.DataPath())) {
		r.DataPath4, r.DataPath6 = netip.Addr{}, netip.Addr{}
	}
	return r
}

// name returns a node's display name. It prefers the cluster state, because a node record can claim
// any name.
func (d *directory) name(id overlay.NodeID) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.nameLocked(id)
}

// nameLocked is name for callers that hold mu.
func (d *directory) nameLocked(id overlay.NodeID) string {
	return cmp.Or(d.trust().Nodes[id].Name, d.nodes[id].record.Name, id.Short())
}

// gossipAddress returns the gossip address from a node's record, or the zero value if the record
// has not arrived.
func (d *directory) gossipAddress(id overlay.NodeID) netip.AddrPort {
	record, _ := d.Record(id)
	return record.Gossip
}

// expectedAddress returns a node's gossip address from its record, or else from the cluster state.
func (d *directory) expectedAddress(id overlay.NodeID) (at netip.AddrPort, found bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e, ok := d.nodes[id]; ok {
		return e.record.Gossip, true
	}
	node, ok := d.trust().Nodes[id]
	return node.Gossip, ok
}

// others returns the other nodes whose records have arrived.
func (d *directory) others() map[overlay.NodeID]bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	ids := map[overlay.NodeID]bool{}
	for id := range d.nodes {
		ids[id] = true
	}
	delete(ids, d.self)
	return ids
}

// Removed reports whether a signed removal of the node is known. It may arrive before the cluster
// state shows it.
func (d *directory) Removed(id overlay.NodeID) bool { return d.isRemoved(id) }

func (d *directory) isRemoved(id overlay.NodeID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, removed := d.removals[id]
	return removed
}

// isRemovedAnywhere reports whether a node is removed, according to either gossip or the cluster
// state.
func (d *directory) isRemovedAnywhere(id overlay.NodeID) bool {
	return d.isRemoved(id) || d.trust().Removed[id]
}

// dropRemoved deletes removed nodes from ids.
func (d *directory) dropRemoved(ids map[overlay.NodeID]bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id := range d.removals {
		delete(ids, id)
	}
}

// merge stores a node record if it is valid and newer. A record of this node is stored only if own
// is set, that is, if this node has just created it.
func (d *directory) merge(signed overlay.SignedNode, own bool) error {
	d.mu.Lock()
	signer := d.signatures[string(signed.Record.Sig)]
	duplicate := d.nodes[signer].signed.Record
	d.mu.Unlock()
	if sameStatement(duplicate, signed.Record) {
		return nil
	}

	record, _, err := d.trust().CheckNode(signed)
	if err != nil {
		d.counters.refused("node record", "", err)
		return err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	stored := d.nodes[record.Node]
	_, removed := d.removals[record.Node]
	sameNumber := stored.record.Number == record.Number
	isStored := sameNumber && bytes.Equal(stored.signed.Record.Body, signed.Record.Body)
	if removed || isStored || stored.record.Number > record.Number {
		return nil
	}

	if record.Node == d.self && !own {
		d.notifySuperseded(record.Number)
		return nil
	}
	if !sameNumber { // otherwise keep the first record with this number
		d.replace(stored, nodeEntry{signed: signed, record: record})
	}
	return nil
}

// notifySuperseded sends a number to Superseded without blocking. The caller must hold mu.
func (d *directory) notifySuperseded(number uint64) {
	select {
	case <-d.superseded: // discard an older notification
	default:
	}
	d.superseded <- number
}

// replace stores a node's next record. old is zero for its first one. The caller must hold mu.
func (d *directory) replace(old, next nodeEntry) {
	id, addr := next.record.Node, claimedAddr(next.record)
	d.addresses.changeAddress(id, claimedAddr(old.record), addr)
	d.nodes[id] = next
	d.journal.add(nodeChange(id, next.signed))
	d.paths.RecordChanged(old.record, next.record)
	delete(d.signatures, string(old.signed.Record.Sig))
	d.signatures[string(next.signed.Record.Sig)] = id
	d.version.Add(1)

	if !d.addresses.isOwner(id, addr) {
		d.log.Warn("data-path address conflict; the first node to claim it keeps it",
			"node", d.nameLocked(id), "addr", addr, "owner", d.nameLocked(d.addresses[addr][0]))
	}
	d.revisions.markChanged()
}

// sameStatement reports whether a stored statement exists and is identical to s.
func sameStatement(stored, s overlay.Signed) bool {
	return stored.Body != nil && stored.Key == s.Key && bytes.Equal(stored.Sig, s.Sig) &&
		bytes.Equal(stored.Body, s.Body)
}

// remove applies a signed removal. It returns the node and reports whether the removal is new.
func (d *directory) remove(signed overlay.Signed) (id overlay.NodeID, isNew bool, err error) {
	d.mu.Lock()
	id = d.signatures[string(signed.Sig)]
	stored := d.removals[id]
	d.mu.Unlock()
	if sameStatement(stored, signed) {
		return id, false, nil
	}

	removal, err := d.trust().CheckRemoval(signed)
	if err != nil {
		d.counters.refused("removal", "", err)
		return "", false, err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	previous, alreadyRemoved := d.removals[removal.Node]
	delete(d.signatures, string(previous.Sig))
	d.signatures[string(signed.Sig)] = removal.Node
	d.removals[removal.Node] = signed // it may have been re-signed with a newer key
	if alreadyRemoved {
		return removal.Node, false, nil
	}

	entry := d.nodes[removal.Node]
	d.addresses.changeAddress(removal.Node, claimedAddr(entry.record), netip.Addr{})
	delete(d.signatures, string(entry.signed.Record.Sig))
	delete(d.nodes, removal.Node)
	d.version.Add(1)
	d.revisions.markChanged()
	return removal.Node, true, nil
}

// addDigest adds the numbers of the known node records, and the removals, to f.
func (d *directory) addDigest(f *frame) {
	d.mu.Lock()
	defer d.mu.Unlock()

	f.NodeNumbers = map[overlay.NodeID]uint64{}
	for id, e := range d.nodes {
		f.NodeNumbers[id] = e.record.Number
	}
	if e, ok := d.nodes[d.self]; ok {
		f.SelfDigest = e.digest()
	}

	for _, s := range d.removals {
		f.Removals = append(f.Removals, s)
	}
}

// checksum summarizes the removals, and the records of this node and a peer. If all is set, it also
// covers the numbers of the other records.
func (d *directory) checksum(peer overlay.NodeID, all bool, salt uint64) (sum uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for id := range d.removals {
		sum += table.MixText(salt, id)
	}
	for _, id := range []overlay.NodeID{d.self, peer} {
		sum += table.MixText(salt, string(d.nodes[id].signed.Record.Sig))
	}
	if all {
		for id := range d.nodes {
			sum += table.Mix(table.MixText(salt, id), d.nodes[id].record.Number)
		}
	}
	return sum
}

// missing returns the node records that the sender of an ask lacks, up to the size limit. more
// reports whether some did not fit.
func (d *directory) missing(ask frame) (nodes []overlay.SignedNode, more bool) {
	trust := d.trust()
	d.mu.Lock()
	defer d.mu.Unlock()

	budget := maxNodeBytes
	for id, e := range d.nodes {
		// The sender may have lost its own record and reused the number for a different one.
		theirNumber := ask.NodeNumbers[id]
		reused := id == ask.From && e.record.Number == theirNumber &&
			ask.SelfDigest != "" && ask.SelfDigest != e.digest()
		if e.record.Number <= theirNumber && !reused {
			continue
		}

		budget -= wireSize(e.signed.Identity) + wireSize(e.signed.Record)
		if budget < 0 {
			return nodes, true
		}
		nodes = append(nodes, trust.CurrentNode(e.signed, id))
	}
	return nodes, false
}
