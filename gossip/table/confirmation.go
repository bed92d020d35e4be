package table

import "github.com/heddle-net/heddle/overlay"

// Confirmation is an owner's mark in a form that can be saved. It is tied to the records that the
// table held, because restoring the mark without one of them would hide that record for good.
type Confirmation struct {
	Mark overlay.Version `json:"mark"`
	Sum  uint64          `json:"sum"`
}

// Confirmation returns the current confirmation of an owner.
func (t *Table) Confirmation(networkID overlay.NetworkID, ownerID overlay.NodeID) Confirmation {
	o := t.owners(networkID)[ownerID]
	if o == nil {
		return Confirmation{}
	}
	return o.confirmation(o.mark)
}

// Reconfirm restores an owner's mark, if the table holds the same records as when it was saved.
func (t *Table) Reconfirm(networkID overlay.NetworkID, ownerID overlay.NodeID, saved Confirmation) {
	o := t.owners(networkID)[ownerID]
	if o != nil && saved.Mark.Compare(o.mark) > 0 && o.confirmation(saved.Mark) == saved {
		_, _ = t.MergeBatch(networkID, ownerID, Batch{Owner: ownerID, UpTo: saved.Mark})
	}
}

// confirmation ignores the records below a pending floor, which the mark may cause to be dropped.
func (o *owner) confirmation(mark overlay.Version) Confirmation {
	seed := Mix(mark.Incarnation, mark.Number)
	c := Confirmation{Mark: mark, Sum: Mix(seed, 0)}
	for _, claim := range o.claims {
		if claim.Record.Number > o.nextFloor.floor {
			c.Sum += Mix(seed, claim.Record.Number)
		}
	}
	return c
}
