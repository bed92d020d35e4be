package state

import "github.com/heddle-net/heddle/overlay"

// SetOwnAvailability drains or activates a node at its own request. It never overrides the
// availability that a manager has set. Apply returns a [NodeResult].
type SetOwnAvailability struct {
	Node         overlay.NodeID       `json:"node"`
	Availability overlay.Availability `json:"availability"`
}

func (c SetOwnAvailability) apply(t *tables, index uint64) (ref, error) {
	return t.updateNode(c.Node, index, func(n *overlay.Node) error {
		switch {
		case c.Availability != overlay.Active && c.Availability != overlay.Drain:
			return overlay.Errorf(overlay.Invalid,
				"invalid availability %.16q; use drain or active", string(c.Availability))
		case c.Availability == n.Availability:
			return nil
		case n.Availability != overlay.Active && !n.SelfDrained:
			return overlay.Errorf(overlay.Denied,
				"a manager has set the availability of node %s to %s, and a worker cannot change that; run this command on a manager",
				n.Name, n.Availability)
		}

		n.Availability = c.Availability
		n.SelfDrained = c.Availability == overlay.Drain
		return nil
	})
}
