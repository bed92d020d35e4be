// Package table is the replicated table of endpoint records: what each owner says of its
// endpoints in each network, merged in any order, with any loss and duplication.
//
// Any member may pass on what an owner has signed, and may keep back a part of it. So an owner's
// mark, which says up to where nothing is missing, moves by the owner's word alone: by its records,
// where no number lacks, and by what it says itself of the others. The same from another node saves
// asking third ones for what is here, and the owner is asked all the same.
//
// It is pure, and not safe for concurrent use. Claims are checked before they come in.
package table

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// maxAhead bounds the numbers that are remembered beyond a gap, per owner and network. Past
// it they are forgotten, and fetched again with what fills the gap.
const maxAhead = 4096

// Digest says how much of each owner's changes in a network is held: all up to the version.
type Digest map[overlay.NodeID]overlay.Version

// Batch is what one owner changed after a version.
type Batch struct {
	Owner overlay.NodeID
	// with these claims the receiver holds all up to here, says who gives them
	UpTo   overlay.Version
	Claims []overlay.Claim // in the order of their versions
}

// First is the batch cut after its first n claims, at least one: the receiver asks for the others
// by what it holds then.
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
	sizes    map[overlay.NodeID]int // of all claims of an owner, in bytes
}

// owner is what one node says of its endpoints in one network.
type owner struct {
	mark   overlay.Version                       // all up to here is held, as the owner says
	told   uint64                                // the same, as other nodes say
	newest uint64                                // the highest number that the owner has signed
	ahead  map[uint64]bool                       // numbers beyond the mark that are held
	claims map[overlay.EndpointID]*overlay.Claim // none is changed: a newer one takes its place
	floor  uint64                                // claims up to this number count no more
	next   floorChange                           // a higher floor that was heard of
}

// floorChange is a floor that an owner has stated, and the number of the claim that says so. It
// counts when all up to that claim is held: before, what was stated again above it may be missing.
type floorChange struct{ floor, by uint64 }

// New makes an empty table.
func New() *Table {
	return &Table{networks: map[overlay.NetworkID]*network{}, sizes: map[overlay.NodeID]int{}}
}

func (t *Table) owner(n overlay.NetworkID, id overlay.NodeID) (*network, *owner) {
	m := t.networks[n]
	if m == nil {
		m = newNetwork(t.sizes)
		t.networks[n] = m
	}
	o := m.owners[id]
	if o == nil {
		o = &owner{}
		m.reset(o, 0)
		m.owners[id] = o
	}
	return m, o
}

// Merge takes a claim in and says whether anything changed.
func (t *Table) Merge(c overlay.Claim) (changed bool) {
	r := c.Record
	n, o := t.owner(r.Network, r.Owner)
	switch {
	case r.Incarnation < o.mark.Incarnation:
		return false
	case r.Incarnation > o.mark.Incarnation:
		n.reset(o, r.Incarnation)
	}
	o.markHeld(r.Number)
	o.newest = max(o.newest, r.Number)
	if old := o.claims[r.Endpoint]; r.Number > o.floor &&
		(old == nil || old.Record.Version().Compare(r.Version()) < 0) {
		o.claims[r.Endpoint] = &c
		n.replace(old, &c)
		changed = true
	}
	if r.Floor > o.next.floor {
		o.next = floorChange{r.Floor, r.Number}
	}
	return n.dropBelowFloor(o) || changed
}

// dropBelowFloor drops what of an owner's counts no more, and says whether an endpoint that
// stood is among it.
func (n *network) dropBelowFloor(o *owner) (changed bool) {
	if o.next.floor <= o.floor || o.mark.Number < o.next.by {
		return false
	}
	o.floor = o.next.floor
	for id, c := range o.claims {
		if c.Record.Number <= o.floor {
			changed = changed || !c.Record.Deleted
			delete(o.claims, id)
			n.replace(c, nil)
		}
	}
	return changed
}

// markHeld notes that a number is held, and moves the mark over what is without a gap.
func (o *owner) markHeld(n uint64) {
	if n > o.mark.Number && len(o.ahead) < maxAhead {
		o.ahead[n] = true
	}
	for o.ahead[o.mark.Number+1] {
		o.mark.Number++
		delete(o.ahead, o.mark.Number)
	}
}

// MergeBatch takes in a batch that a node gives, and says whether anything changed. Numbers that
// the batch lacks were superseded by ones that it has: the owner is believed that. Nobody's word
// begins a life of an owner's table or makes one: that takes a record. An error says for what
// there was no room.
func (t *Table) MergeBatch(
	n overlay.NetworkID, from overlay.NodeID, b Batch,
) (changed bool, err error) {
	for _, c := range b.Claims {
		if c.Record.Owner != b.Owner || c.Record.Network != n {
			continue
		}
		if full := t.room(&c, 1); full != nil {
			err = full
			continue
		}
		changed = t.Merge(c) || changed
	}
	o := t.owners(n)[b.Owner]
	switch {
	case o == nil || err != nil || b.UpTo.Incarnation != o.mark.Incarnation:
		return changed, err
	case from != b.Owner:
		o.told = max(o.told, min(b.UpTo.Number, o.newest))
		return changed, nil
	case b.UpTo.Number > o.mark.Number:
		o.mark.Number = b.UpTo.Number
		maps.DeleteFunc(o.ahead, func(n uint64, _ bool) bool { return n <= o.mark.Number })
		o.markHeld(0)
	}
	return t.networks[n].dropBelowFloor(o) || changed, nil
}

// Skip notes that an owner says nothing more under the versions from one to another, which are of
// one incarnation.
func (t *Table) Skip(n overlay.NetworkID, id overlay.NodeID, from, to overlay.Version) {
	m, o := t.owner(n, id)
	switch {
	case from.Incarnation < o.mark.Incarnation:
		return
	case from.Incarnation > o.mark.Incarnation:
		m.reset(o, from.Incarnation)
	}
	if from.Number <= o.mark.Number+1 {
		_, _ = t.MergeBatch(n, id, Batch{Owner: id, UpTo: to})
		return
	}
	for v := from.Number; v <= to.Number; v++ {
		o.markHeld(v)
	}
}

// Digest is what is held of a network, as another node is told: an owner fills every gap in what it
// has said, others need not.
func (t *Table) Digest(n overlay.NetworkID, to overlay.NodeID) Digest {
	d := Digest{}
	for id, o := range t.owners(n) {
		v := o.upTo()
		if id == to {
			v = o.mark
		}
		if v.Number > 0 {
			d[id] = v
		}
	}
	return d
}

func (o *owner) upTo() overlay.Version {
	return overlay.Version{Incarnation: o.mark.Incarnation, Number: max(o.mark.Number, o.told)}
}

// Unsure are the owners of whom others alone say that nothing is missing.
func (t *Table) Unsure(n overlay.NetworkID) (ids []overlay.NodeID) {
	for id, o := range t.owners(n) {
		if o.told > o.mark.Number {
			ids = append(ids, id)
		}
	}
	return ids
}

// Missing is what the holder of the digest lacks, sorted by owner.
func (t *Table) Missing(n overlay.NetworkID, theirs Digest) []Batch {
	var out []Batch
	owners := t.owners(n)
	for _, id := range slices.Sorted(maps.Keys(owners)) {
		o, has := owners[id], theirs[id]
		b := Batch{Owner: id, UpTo: o.upTo()}
		var newer []*overlay.Claim // claims are large: they are copied once
		for _, c := range o.claims {
			if c.Record.Version().Compare(has) > 0 {
				newer = append(newer, c)
			}
		}
		if len(newer) == 0 && b.UpTo.Compare(has) <= 0 {
			continue
		}
		slices.SortFunc(newer, func(x, y *overlay.Claim) int { // all are of one incarnation
			return cmp.Compare(x.Record.Number, y.Record.Number)
		})
		b.Claims = slices.Grow(b.Claims, len(newer))
		for _, c := range newer {
			b.Claims = append(b.Claims, *c)
		}
		out = append(out, b)
	}
	return out
}

// Live are the endpoints of a network that stand, sorted by ID: not deleted, and with no
// address that another owner has the later right to. The claims must not be changed.
func (t *Table) Live(n overlay.NetworkID) []*overlay.Claim {
	if m := t.networks[n]; m != nil {
		return slices.Clone(m.live)
	}
	return nil
}

// Contested says whether another owner claims an address of the claim.
func (t *Table) Contested(c overlay.Claim) bool {
	m := t.networks[c.Record.Network]
	return m != nil && slices.ContainsFunc(c.Record.IPs, func(ip netip.Addr) bool {
		return slices.ContainsFunc(m.at[ip],
			func(o *overlay.Claim) bool { return o.Record.Owner != c.Record.Owner })
	})
}

// Mark is the version up to which an owner's changes are held.
func (t *Table) Mark(n overlay.NetworkID, id overlay.NodeID) overlay.Version {
	if o := t.owners(n)[id]; o != nil {
		return o.mark
	}
	return overlay.Version{}
}

// Newest is the highest version under which an owner is known to have said something.
func (t *Table) Newest(n overlay.NetworkID, id overlay.NodeID) overlay.Version {
	v := t.Mark(n, id)
	if o := t.owners(n)[id]; o != nil {
		v.Number = max(v.Number, o.newest)
	}
	return v
}

// Holds says that a claim of that version, of an owner's endpoint, would change nothing.
func (t *Table) Holds(
	n overlay.NetworkID, id overlay.NodeID, e overlay.EndpointID, v overlay.Version,
) bool {
	o := t.owners(n)[id]
	if o == nil {
		return false
	}
	c, ok := o.claims[e]
	return v.Incarnation < o.mark.Incarnation ||
		v.Incarnation == o.mark.Incarnation && v.Number <= o.floor || ok && c.Record.Version() == v
}

// DropOwner forgets a node that was removed from the cluster, and says whether it had anything.
func (t *Table) DropOwner(id overlay.NodeID) (changed bool) {
	for _, m := range t.networks {
		if o := m.owners[id]; o != nil {
			m.reset(o, 0)
			delete(m.owners, id)
			changed = true
		}
	}
	return changed
}

// DropNetwork forgets a network that this node follows no more.
func (t *Table) DropNetwork(n overlay.NetworkID) {
	for _, o := range t.owners(n) {
		for _, c := range o.claims {
			t.networks[n].weigh(c, nil)
		}
	}
	delete(t.networks, n)
}

// Networks are the networks in the table, sorted.
func (t *Table) Networks() []overlay.NetworkID { return slices.Sorted(maps.Keys(t.networks)) }

func (t *Table) owners(n overlay.NetworkID) map[overlay.NodeID]*owner {
	if m := t.networks[n]; m != nil {
		return m.owners
	}
	return nil
}
