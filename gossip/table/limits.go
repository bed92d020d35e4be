package table

import "github.com/heddle-net/heddle/overlay"

// What one owner can make others hold. It stands above what people bring: with 10,000
// endpoints on a node, all of them replaced while another node was cut off, that one holds
// 30,000 records for a moment.
const (
	MaxRecords = 1 << 16   // in one network, with those that say that an endpoint is gone
	MaxSize    = 128 << 20 // bytes that they take in memory, in all networks
)

// overhead is what a record takes beside its statement, in bytes.
const overhead = 1 << 10

func size(c *overlay.Claim) int { return len(c.Signed.Body) + overhead }

// room says why an owner's claim is not taken in, or nil. An owner itself keeps to a share of the
// limits, so that others have room for what it says next while they hold what it said before.
func (t *Table) room(c *overlay.Claim, share int) error {
	r := c.Record
	o := t.owners(r.Network)[r.Owner]
	if o == nil || r.Incarnation > o.mark.Incarnation {
		o = &owner{}
	}
	more, old := size(c), o.claims[r.Endpoint]
	if old != nil {
		more -= size(old)
	}
	switch {
	case old == nil && len(o.claims) >= MaxRecords/share:
		return overlay.Errorf(overlay.Exhausted,
			"node %s has %d records in network %s, of endpoints and of those that went lately; at most %d are taken in", r.Owner.Short(), len(o.claims), r.Network.Short(),
			MaxRecords/share)
	case more > 0 && t.sizes[r.Owner]+more > MaxSize/share:
		return overlay.Errorf(overlay.Exhausted,
			"the records of node %s take %d MiB of memory; at most %d MiB are taken in: use fewer labels", r.Owner.Short(), t.sizes[r.Owner]>>20, MaxSize/share>>20)
	}
	return nil
}

// Room says why other nodes may have no room for one more endpoint of this node's, or nil.
func (t *Table) Room(own overlay.Claim) error { return t.room(&own, 2) }
