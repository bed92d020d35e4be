package state

import (
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// ReleaseAddresses takes back addresses that a node has released. They are reusable after a
// cooldown. Addresses that the node no longer holds are ignored. Apply returns a [GrantResult] with
// the node's new lease, which may be empty.
type ReleaseAddresses struct {
	Release overlay.Signed `json:"release"` // an overlay.Release
	Now     int64          `json:"now"`     // Unix seconds
}

func (c ReleaseAddresses) apply(t *tables, index uint64) (ref, error) {
	var head overlay.Release
	if err := c.Release.Decode(overlay.DomainRelease, &head); err != nil {
		return ref{}, err
	}
	out := ref{Node: head.Node, Network: head.Network}
	node, ok := t.nodes.m[head.Node]
	if !ok {
		return ref{}, noNode(head.Node)
	}
	r, err := overlay.Trust{Place: t.Place}.CheckRelease(c.Release, node.ID, node.Key)
	if err != nil {
		return ref{}, err
	}
	n, ok := t.networks.m[r.Network]
	if !ok {
		return ref{}, noNetwork(r.Network)
	}
	p := t.pools[r.Network]
	left, taken := overlay.Split(p.held[node.ID], r.Grants)
	if len(taken) == 0 {
		return out, nil
	}
	next, err := t.lease(n, node, left, index)
	if err != nil {
		return ref{}, err
	}
	next.cooling = p.startCooldown(n.cooling, taken, c.Now)
	t.networks.edit()[r.Network] = next
	return out, nil
}

// Unfence starts the cooldown for the addresses of a node that was removed without its consent. It
// is proposed once every participant of their networks has applied the removal. Apply returns a
// [RemovalResult].
type Unfence struct {
	Node overlay.NodeID `json:"node"`
	Now  int64          `json:"now"` // Unix seconds
}

func (c Unfence) apply(t *tables, _ uint64) (ref, error) {
	if _, out := t.removals.m[c.Node]; !out {
		return ref{}, overlay.Errorf(overlay.NotFound, "node %s was not removed", c.Node.Short())
	}
	for _, id := range slices.Sorted(maps.Keys(t.networks.m)) {
		n := t.networks.m[id]
		grants, fenced := n.fenced[c.Node]
		if !fenced {
			continue
		}
		next := *n
		next.fenced = clonedWith(n.fenced, c.Node, nil, false)
		next.cooling = t.pools[id].startCooldown(n.cooling, grants, c.Now)
		t.networks.edit()[id] = &next
		t.changed(key{table: tRemoval, node: c.Node})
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
		for id := range n.fenced {
			if participants[id] == nil {
				participants[id] = map[overlay.NodeID]bool{}
			}
			for node := range n.leases {
				participants[id][node] = true
			}
		}
	}
	var out []Fence
	for _, id := range slices.Sorted(maps.Keys(participants)) {
		out = append(out, Fence{
			id, v.members[id].Removed, v.members[id].Forced,
			slices.Sorted(maps.Keys(participants[id])),
		})
	}
	return out
}
