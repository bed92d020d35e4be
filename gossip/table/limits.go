package table

import "github.com/heddle-net/heddle/overlay"

// Limits on how much one owner can make other nodes store. They exceed realistic use: if a node
// replaces all of its 10,000 endpoints during a partition, a peer briefly holds 30,000 records.
const (
	MaxRecords = 1 << 16   // per network, including tombstones
	MaxSize    = 128 << 20 // bytes of memory, across all networks
)

// claimOverhead is the memory that a record takes in addition to its statement, in bytes.
const claimOverhead = 1 << 10

func claimSize(c *overlay.Claim) int { return len(c.Signed.Body) + claimOverhead }

// checkLimits returns an error if the claim would take its owner above 1/share of the limits. An
// owner restricts itself to a share, so that peers have room for its new records while they still
// hold the old ones.
func (t *Table) checkLimits(c *overlay.Claim, share int) error {
	r := c.Record
	o := t.owners(r.Network)[r.Owner]
	if o == nil || r.Incarnation > o.mark.Incarnation {
		o = &owner{}
	}

	old := o.claims[r.Endpoint]
	if old == nil && len(o.claims) >= MaxRecords/share {
		return overlay.Errorf(overlay.Exhausted,
			"node %s has too many records (%d) in network %s, counting recently removed endpoints; at most %d are allowed",
			r.Owner.Short(), len(o.claims), r.Network.Short(), MaxRecords/share)
	}

	growth := claimSize(c)
	if old != nil {
		growth -= claimSize(old)
	}
	if growth > 0 && t.sizes[r.Owner]+growth > MaxSize/share {
		return overlay.Errorf(overlay.Exhausted,
			"the records of node %s take too much memory (%d MiB); at most %d MiB are allowed; use fewer labels",
			r.Owner.Short(), t.sizes[r.Owner]>>20, MaxSize/share>>20)
	}
	return nil
}

// CheckOwnLimits returns an error if peers might not have room for this node's claim.
func (t *Table) CheckOwnLimits(own overlay.Claim) error { return t.checkLimits(&own, 2) }
