// Package table is the replicated table of endpoint records, by network and owner. It converges
// whatever the order, loss or duplication of its input.
//
// Any member can relay an owner's signed records, and can withhold some. An owner's high-water mark
// ("mark"), the version up to which no record is missing, therefore advances only on evidence from
// the owner: a gapless sequence of its records, or its own statement that the gaps were superseded.
// The same statement from a relay only avoids requesting those records from third nodes. The owner
// is still asked for them.
//
// The package is pure, and a Table is not safe for concurrent use. Claims must be verified before
// they are merged.
package table

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// maxAhead limits how many numbers beyond a gap are remembered per owner and network. Further ones
// are fetched again when the gap is filled.
const maxAhead = 4096

// Digest maps each owner in a network to the version up to which its records are held.
type Digest map[overlay.NodeID]overlay.Version

// Batch holds one owner's changes after some version.
type Batch struct {
	Owner overlay.NodeID
	// UpTo is the version up to which, according to the sender, these claims make the receiver
	// complete.
	UpTo   overlay.Version
	Claims []overlay.Claim // sorted by version
}

// First returns the batch truncated to its first n claims. n must be at least 1. The receiver
// requests the rest with its next digest.
func (b Batch) First(n int) Batch {
	b.Claims = b.Claims[:n]
	if last := b.Claims[n-1].Record.Version(); last.Compare(b.UpTo) < 0 {
		b.UpTo = last
	}
	return b
}

// Table holds the claims of all networks that a node follows.
type Table struct {
	networks map[overlay.NetworkID]*network
	sizes    map[overlay.NodeID]int // bytes of memory per owner
}

// owner holds one node's claims in one network.
type owner struct {
	mark      overlay.Version                       // complete up to here, according to the owner
	relayed   uint64                                // the same, according to relays
	newest    uint64                                // highest number seen in a signed record
	ahead     map[uint64]bool                       // numbers held beyond the mark
	claims    map[overlay.EndpointID]*overlay.Claim // immutable; replaced by newer ones
	last      *overlay.Claim                        // the claim that was stored last; see shareMemory
	floor     uint64                                // compaction watermark
	nextFloor floorChange                           // a higher floor that is not in effect yet
}

// floorChange is a floor that an owner has published, and the number of the record that carries it.
// It takes effect only once all records up to that one are held, because republished endpoints
// could be missing until then.
type floorChange struct{ floor, recordNumber uint64 }

// New returns an empty table.
func New() *Table {
	return &Table{networks: map[overlay.NetworkID]*network{}, sizes: map[overlay.NodeID]int{}}
}

// ensureOwner returns a network and one of its owners, creating them if necessary.
func (t *Table) ensureOwner(networkID overlay.NetworkID, id overlay.NodeID) (*network, *owner) {
	n := t.networks[networkID]
	if n == nil {
		n = newNetwork(t.sizes)
		t.networks[networkID] = n
	}

	o := n.owners[id]
	if o == nil {
		o = &owner{}
		n.reset(o, 0)
		n.owners[id] = o
	}
	return n, o
}

// Merge adds a claim and reports whether anything changed.
func (t *Table) Merge(c overlay.Claim) (changed bool) {
	r := c.Record
	n, o := t.ensureOwner(r.Network, r.Owner)
	switch {
	case r.Incarnation < o.mark.Incarnation:
		return false
	case r.Incarnation > o.mark.Incarnation:
		n.reset(o, r.Incarnation)
	}

	o.markReceived(r.Number)
	o.newest = max(o.newest, r.Number)

	old := o.claims[r.Endpoint]
	isNewer := old == nil || old.Record.Version().Compare(r.Version()) < 0
	if isNewer && r.Number > o.floor {
		if o.last != nil {
			shareMemory(&c, o.last)
		}
		o.claims[r.Endpoint], o.last = &c, &c
		n.replace(old, &c)
		changed = true
	}

	if r.Floor > o.nextFloor.floor {
		o.nextFloor = floorChange{floor: r.Floor, recordNumber: r.Number}
	}
	return n.dropBelowFloor(o) || changed
}

// dropBelowFloor applies a pending floor, and reports whether it dropped any claims other than
// tombstones.
func (n *network) dropBelowFloor(o *owner) (changed bool) {
	if o.nextFloor.floor <= o.floor || o.mark.Number < o.nextFloor.recordNumber {
		return false
	}

	o.floor = o.nextFloor.floor
	for id, c := range o.claims {
		if c.Record.Number <= o.floor {
			changed = changed || !c.Record.Deleted
			delete(o.claims, id)
			n.replace(c, nil)
		}
	}
	return changed
}

// markReceived records that a number has arrived, and advances the mark up to the next gap.
func (o *owner) markReceived(number uint64) {
	if number > o.mark.Number && len(o.ahead) < maxAhead {
		o.ahead[number] = true
	}
	o.advanceMark()
}

// advanceMark moves the mark over the numbers that directly follow it.
func (o *owner) advanceMark() {
	for o.ahead[o.mark.Number+1] {
		o.mark.Number++
		delete(o.ahead, o.mark.Number)
	}
}

// MergeBatch merges a batch received from a node and reports whether anything changed. Numbers that
// the batch omits were superseded by ones that it contains, but only the owner is trusted on that.
// UpTo by itself never creates an owner or starts an incarnation; that takes a signed record. The
// error reports a limit that was exceeded.
func (t *Table) MergeBatch(
	networkID overlay.NetworkID, from overlay.NodeID, b Batch,
) (changed bool, err error) {
	for _, c := range b.Claims {
		if c.Record.Owner != b.Owner || c.Record.Network != networkID {
			continue
		}
		if limitErr := t.checkLimits(&c, 1); limitErr != nil {
			err = limitErr
			continue
		}
		changed = t.Merge(c) || changed
	}

	o := t.owners(networkID)[b.Owner]
	if o == nil || err != nil || b.UpTo.Incarnation != o.mark.Incarnation {
		return changed, err
	}
	if from != b.Owner {
		o.relayed = max(o.relayed, min(b.UpTo.Number, o.newest))
		return changed, nil
	}

	if b.UpTo.Number > o.mark.Number {
		o.mark.Number = b.UpTo.Number
		maps.DeleteFunc(o.ahead, func(number uint64, _ bool) bool { return number <= o.mark.Number })
		o.advanceMark()
	}
	return t.networks[networkID].dropBelowFloor(o) || changed, nil
}

// Skip records that an owner will never publish the versions in the range from..to, which must be
// of one incarnation.
func (t *Table) Skip(networkID overlay.NetworkID, ownerID overlay.NodeID, from, to overlay.Version) {
	n, o := t.ensureOwner(networkID, ownerID)
	switch {
	case from.Incarnation < o.mark.Incarnation:
		return
	case from.Incarnation > o.mark.Incarnation:
		n.reset(o, from.Incarnation)
	}

	if from.Number <= o.mark.Number+1 {
		_, _ = t.MergeBatch(networkID, ownerID, Batch{Owner: ownerID, UpTo: to})
		return
	}
	for v := from.Number; v <= to.Number; v++ {
		o.markReceived(v)
	}
}

// Digest returns the digest of a network to send to the node to. The entry for that node is its
// mark, so that it fills every gap in its own records. The other entries also count what relays
// have vouched for.
func (t *Table) Digest(networkID overlay.NetworkID, to overlay.NodeID) Digest {
	digest := Digest{}
	for id, o := range t.owners(networkID) {
		v := o.upTo()
		if id == to {
			v = o.mark
		}
		if v.Number > 0 {
			digest[id] = v
		}
	}
	return digest
}

// upTo returns the version up to which the records are complete, according to the owner or a relay.
func (o *owner) upTo() overlay.Version {
	return overlay.Version{Incarnation: o.mark.Incarnation, Number: max(o.mark.Number, o.relayed)}
}

// Unconfirmed returns the owners whose completeness only relays have vouched for.
func (t *Table) Unconfirmed(networkID overlay.NetworkID) (ids []overlay.NodeID) {
	for id, o := range t.owners(networkID) {
		if o.relayed > o.mark.Number {
			ids = append(ids, id)
		}
	}
	return ids
}

// Missing returns the claims that the holder of the digest lacks, sorted by owner.
func (t *Table) Missing(networkID overlay.NetworkID, theirs Digest) []Batch {
	var batches []Batch
	for _, id := range slices.Sorted(maps.Keys(t.owners(networkID))) {
		if b := t.After(networkID, id, theirs[id]); len(b.Claims) > 0 || b.UpTo.Compare(theirs[id]) > 0 {
			batches = append(batches, b)
		}
	}
	return batches
}

// After returns an owner's claims that are newer than a version.
func (t *Table) After(networkID overlay.NetworkID, ownerID overlay.NodeID, v overlay.Version) Batch {
	o := t.owners(networkID)[ownerID]
	if o == nil {
		return Batch{Owner: ownerID}
	}

	var newer []*overlay.Claim // claims are large, so sort pointers and copy once
	for _, c := range o.claims {
		if c.Record.Version().Compare(v) > 0 {
			newer = append(newer, c)
		}
	}
	slices.SortFunc(newer, func(x, y *overlay.Claim) int { // all have the same incarnation
		return cmp.Compare(x.Record.Number, y.Record.Number)
	})

	b := Batch{Owner: ownerID, UpTo: o.upTo()}
	b.Claims = slices.Grow(b.Claims, len(newer))
	for _, c := range newer {
		b.Claims = append(b.Claims, *c)
	}
	return b
}

// Live returns a network's live endpoints, sorted by ID. An endpoint is live if it is not deleted
// and no other claim has a more recent right to one of its addresses. The list and the claims are
// immutable, and the list is the same slice for as long as nothing changes.
func (t *Table) Live(networkID overlay.NetworkID) []*overlay.Claim {
	if n := t.networks[networkID]; n != nil {
		n.shared = true
		return slices.Clip(n.live)
	}
	return nil
}

// Tombstone returns the record that has deleted an owner's endpoint, or nil if the table has none.
func (t *Table) Tombstone(networkID overlay.NetworkID, ownerID overlay.NodeID, id overlay.EndpointID) *overlay.Record {
	o := t.owners(networkID)[ownerID]
	if o == nil || o.claims[id] == nil || !o.claims[id].Record.Deleted {
		return nil
	}
	return &o.claims[id].Record
}

// Contested reports whether another owner claims one of c's addresses.
func (t *Table) Contested(c overlay.Claim) bool {
	n := t.networks[c.Record.Network]
	if n == nil {
		return false
	}

	isRival := func(other *overlay.Claim) bool { return other.Record.Owner != c.Record.Owner }
	for _, ip := range c.Record.IPs {
		if slices.ContainsFunc(n.byAddr[ip], isRival) {
			return true
		}
	}
	return false
}

// Mark returns the version up to which an owner's records are complete.
func (t *Table) Mark(networkID overlay.NetworkID, ownerID overlay.NodeID) overlay.Version {
	if o := t.owners(networkID)[ownerID]; o != nil {
		return o.mark
	}
	return overlay.Version{}
}

// UpTo returns the version up to which an owner's records are complete, according to the owner or
// to a relay.
func (t *Table) UpTo(networkID overlay.NetworkID, ownerID overlay.NodeID) overlay.Version {
	if o := t.owners(networkID)[ownerID]; o != nil {
		return o.upTo()
	}
	return overlay.Version{}
}

// Newest returns the highest version that an owner is known to have published.
func (t *Table) Newest(networkID overlay.NetworkID, ownerID overlay.NodeID) overlay.Version {
	v := t.Mark(networkID, ownerID)
	if o := t.owners(networkID)[ownerID]; o != nil {
		v.Number = max(v.Number, o.newest)
	}
	return v
}

// Holds reports whether merging version v of an owner's endpoint would change nothing.
func (t *Table) Holds(
	networkID overlay.NetworkID, ownerID overlay.NodeID, endpoint overlay.EndpointID, v overlay.Version,
) bool {
	o := t.owners(networkID)[ownerID]
	if o == nil {
		return false
	}

	isObsolete := v.Incarnation < o.mark.Incarnation ||
		(v.Incarnation == o.mark.Incarnation && v.Number <= o.floor)
	c, ok := o.claims[endpoint]
	return isObsolete || (ok && c.Record.Version() == v)
}

// DropOwner deletes a node that was removed from the cluster, and reports whether it was in the
// table.
func (t *Table) DropOwner(id overlay.NodeID) (changed bool) {
	for _, n := range t.networks {
		if o := n.owners[id]; o != nil {
			n.reset(o, 0)
			delete(n.owners, id)
			changed = true
		}
	}
	return changed
}

// DropNetwork deletes a network that this node no longer follows.
func (t *Table) DropNetwork(networkID overlay.NetworkID) {
	for _, o := range t.owners(networkID) {
		for _, c := range o.claims {
			t.networks[networkID].account(c, nil)
		}
	}
	delete(t.networks, networkID)
}

// Networks returns the sorted IDs of the networks in the table.
func (t *Table) Networks() []overlay.NetworkID { return slices.Sorted(maps.Keys(t.networks)) }

func (t *Table) owners(networkID overlay.NetworkID) map[overlay.NodeID]*owner {
	if n := t.networks[networkID]; n != nil {
		return n.owners
	}
	return nil
}
