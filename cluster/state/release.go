package state

import "github.com/heddle-net/heddle/overlay"

// ReleaseAddresses takes back addresses that a node has released. They are reusable after a
// cooldown. Addresses that the node no longer holds are ignored. Apply returns a [GrantResult] with
// the node's new lease, which may be empty.
type ReleaseAddresses struct {
	Release overlay.Signed `json:"release"` // an overlay.Release
	Now     int64          `json:"now"`     // Unix seconds
}

func (c ReleaseAddresses) apply(t *tables, index uint64) (ref, error) {
	// The release names the node whose key verifies it.
	var unverified overlay.Release
	if err := c.Release.Decode(overlay.DomainRelease, &unverified); err != nil {
		return ref{}, err
	}
	node, ok := t.nodes.rows[unverified.Node]
	if !ok {
		return ref{}, noNode(unverified.Node)
	}
	release, err := overlay.Trust{Place: t.Place}.CheckRelease(c.Release, node.ID, node.Key)
	if err != nil {
		return ref{}, err
	}

	n, ok := t.networks.rows[release.Network]
	if !ok {
		return ref{}, noNetwork(release.Network)
	}
	pool := t.pools[release.Network]
	kept, released := overlay.Split(pool.grants[node.ID], release.Grants)
	result := ref{Node: unverified.Node, Network: unverified.Network}
	if len(released) == 0 {
		return result, nil
	}

	next, err := t.withLease(n, node, kept, index)
	if err != nil {
		return ref{}, err
	}
	next.cooling = pool.startCooldown(n.cooling, released, c.Now)
	t.networks.edit()[release.Network] = next
	return result, nil
}

// Unfence starts the cooldown for the addresses of a node that was removed without its consent. It
// is proposed once every participant of their networks has applied the removal. Apply returns a
// [RemovalResult].
type Unfence struct {
	Node overlay.NodeID `json:"node"`
	Now  int64          `json:"now"` // Unix seconds
}

func (c Unfence) apply(t *tables, _ uint64) (ref, error) {
	if _, removed := t.removals.rows[c.Node]; !removed {
		return ref{}, overlay.Errorf(overlay.NotFound, "node %s was not removed", c.Node.Short())
	}

	for _, id := range sortedKeys(t.networks.rows) {
		n := t.networks.rows[id]
		grants, fenced := n.fenced[c.Node]
		if !fenced {
			continue
		}

		next := *n
		next.fenced = clonedWithout(n.fenced, c.Node)
		next.cooling = t.pools[id].startCooldown(n.cooling, grants, c.Now)
		t.networks.edit()[id] = &next
		t.markChanged(rowKey{kind: removalRow, node: c.Node})
	}
	return ref{Node: c.Node}, nil
}

// Fence keeps the addresses of a removed node from being reused.
type Fence struct {
	Node    overlay.NodeID
	Removed int64 // Unix seconds
	// Forced means that the fence is lifted after a timeout. Otherwise all Participants must apply
	// the removal first.
	Forced       bool
	Participants []overlay.NodeID // of the networks with fenced addresses, sorted
}

// Fences returns the fences that Unfence has yet to lift, sorted by node.
func (v *View) Fences() []Fence {
	if len(v.Removals) == 0 {
		return nil
	}

	participants := map[overlay.NodeID]map[overlay.NodeID]bool{}
	for _, n := range v.networks {
		for removed := range n.fenced {
			if participants[removed] == nil {
				participants[removed] = map[overlay.NodeID]bool{}
			}
			for node := range n.leases {
				participants[removed][node] = true
			}
		}
	}

	var fences []Fence
	for _, id := range sortedKeys(participants) {
		fences = append(fences, Fence{
			Node:         id,
			Removed:      v.members[id].Removed,
			Forced:       v.members[id].Forced,
			Participants: sortedKeys(participants[id]),
		})
	}
	return fences
}

// HasFences reports whether a network has addresses of removed nodes that cannot be leased yet.
func (v *View) HasFences(id overlay.NetworkID) bool {
	n, ok := v.networks[id]
	return ok && len(n.fenced) > 0
}
