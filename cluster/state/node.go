package state

import (
	"crypto/ed25519"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// NewNode is a joining node's description of itself.
type NewNode struct {
	ID      overlay.NodeID    `json:"id"`
	Key     ed25519.PublicKey `json:"key"`
	Name    string            `json:"name"`
	Control netip.AddrPort    `json:"control"`
	Gossip  netip.AddrPort    `json:"gossip"`
}

// addNode creates the row of a joining node. The caller has authorized the join.
func (t *tables) addNode(n NewNode, role overlay.Role, token string, index uint64) error {
	switch {
	case !overlay.ValidID(string(n.ID)) || len(n.Key) != ed25519.PublicKeySize:
		return overlay.Errorf(overlay.Invalid, "node %.32q has a malformed ID or key", string(n.ID))
	case !n.Control.IsValid() || !n.Gossip.IsValid() || n.Control.Port() == 0 ||
		n.Gossip.Port() == 0:
		return overlay.Errorf(overlay.Invalid, "node %.63q has no valid advertise address",
			n.Name)
	}
	if err := overlay.ValidateName("node", n.Name); err != nil {
		return err
	}
	if other, taken := t.nodesByName[n.Name]; taken {
		return overlay.Errorf(overlay.Exists,
			"a node named %q already exists (%s); rename this host with `hostnamectl set-hostname`, or run `heddle node rm %s` if the other node is gone",
			n.Name, other.Short(), n.Name)
	}
	id, err := t.sign(overlay.DomainIdentity, overlay.Identity{
		V: 1, Place: t.Place, Node: n.ID, Key: n.Key, Number: t.NextNumber,
	})
	if err != nil {
		return err
	}
	t.nodes.edit()[n.ID] = overlay.Node{
		ID: n.ID, Name: n.Name, Key: n.Key, Number: t.NextNumber, Role: role,
		Availability: overlay.Active,
		Control:      n.Control, Gossip: n.Gossip, Identity: id, Index: index,
	}
	t.members.edit()[n.ID] = member{Name: n.Name, Token: token}
	t.nodesByName[n.Name] = n.ID
	t.NextNumber++
	t.changed(key{table: tNode, node: n.ID}, key{table: tRole, node: n.ID})
	return nil
}

// Join adds a node with the role of its token. It is idempotent: a known pair of node ID and key
// gets the same row again and does not use up the token. Apply returns a [NodeResult], whose
// Revision goes into the node's certificate.
type Join struct {
	Node  NewNode `json:"node"`
	Token []byte  `json:"token"` // from pki.Token.Hash
	Now   int64   `json:"now"`   // Unix seconds, for the token's expiry
}

func (c Join) apply(t *tables, index uint64) (ref, error) {
	tok, known := t.tokens.m[t.tokensByHash[string(c.Token)]]
	if !known {
		return ref{}, overlay.Errorf(overlay.Denied,
			"unknown join token; create one with `heddle token create worker` on a manager")
	}
	if _, removed := t.removals.m[c.Node.ID]; removed {
		return ref{}, overlay.Errorf(overlay.Denied,
			"node %s was removed from the cluster and cannot rejoin with the same identity; run `heddle leave --force` on it and join again",
			c.Node.ID.Short())
	}
	row, exists := t.nodes.m[c.Node.ID]
	if exists && !row.Key.Equal(c.Node.Key) {
		return ref{}, overlay.Errorf(overlay.Denied,
			"node %s is in the cluster with another key; if this host was copied from that one, run `heddle leave --force` here and join again",
			c.Node.ID.Short())
	}
	if exists && t.members.m[row.ID].Token == tok.ID && !tok.Revoked { // a retry, however late
		return ref{Node: row.ID}, nil
	}
	if err := tok.check(c.Now); err != nil {
		return ref{}, err
	}
	if exists {
		return ref{Node: row.ID}, nil
	}
	if err := t.checkTransitRoom(); err != nil {
		return ref{}, err
	}
	if err := t.addNode(c.Node, tok.Role, tok.ID, index); err != nil {
		return ref{}, err
	}
	tok.Used++
	t.tokens.edit()[tok.ID] = tok
	t.changed(key{table: tToken})
	return ref{Node: c.Node.ID}, nil
}

// update applies f to a copy of a node's row and stores the result.
func (t *tables) update(id overlay.NodeID, index uint64, f func(*overlay.Node) error) (ref, error) {
	old, ok := t.nodes.m[id]
	if !ok {
		return ref{}, noNode(id)
	}
	row := old
	if err := f(&row); err != nil {
		return ref{}, err
	}
	if row.Role != old.Role {
		t.changed(key{table: tRole, node: id})
	}
	if row.Role != old.Role || row.Availability != old.Availability ||
		row.Control != old.Control || row.Gossip != old.Gossip ||
		!maps.Equal(row.Labels, old.Labels) {
		row.Index = index
		t.nodes.edit()[id] = row
		t.changed(key{table: tNode, node: id})
	}
	return ref{Node: id}, nil
}

// lastManager reports whether the node is the only manager.
func (t *tables) lastManager(id overlay.NodeID) bool {
	for _, n := range t.nodes.m {
		if n.Role == overlay.Manager && n.ID != id {
			return false
		}
	}
	return t.nodes.m[id].Role == overlay.Manager
}

// SetRole promotes or demotes a node. The last manager cannot be demoted. Apply returns a
// [NodeResult].
type SetRole struct {
	Node overlay.NodeID `json:"node"`
	Role overlay.Role   `json:"role"`
}

func (c SetRole) apply(t *tables, index uint64) (ref, error) {
	return t.update(c.Node, index, func(n *overlay.Node) error {
		switch {
		case c.Role != overlay.Manager && c.Role != overlay.Worker:
			return overlay.Errorf(overlay.Invalid, "invalid role %.16q; use manager or worker",
				string(c.Role))
		case c.Role == overlay.Worker && t.lastManager(n.ID):
			return overlay.Errorf(overlay.InUse,
				"node %s is the last manager; promote another one first", n.Name)
		}
		n.Role = c.Role
		return nil
	})
}

// SetAvailability sets a node's availability. Apply returns a [NodeResult].
type SetAvailability struct {
	Node         overlay.NodeID       `json:"node"`
	Availability overlay.Availability `json:"availability"`
}

func (c SetAvailability) apply(t *tables, index uint64) (ref, error) {
	return t.update(c.Node, index, func(n *overlay.Node) error {
		switch c.Availability {
		case overlay.Active, overlay.Pause, overlay.Drain:
			n.Availability = c.Availability
			return nil
		}
		return overlay.Errorf(overlay.Invalid,
			"invalid availability %.16q; use active, pause or drain", string(c.Availability))
	})
}

// UpdateNode changes a node's addresses and labels. Unset fields are left unchanged. Apply returns
// a [NodeResult].
type UpdateNode struct {
	Node       overlay.NodeID    `json:"node"`
	Control    netip.AddrPort    `json:"control,omitzero"`
	Gossip     netip.AddrPort    `json:"gossip,omitzero"`
	Labels     map[string]string `json:"labels,omitempty"`     // to set; level 8
	DropLabels []string          `json:"dropLabels,omitempty"` // to remove; level 8
}

func (c UpdateNode) requirements() []requirement {
	return []requirement{{8, len(c.Labels)+len(c.DropLabels) > 0, "labelling a node"}}
}

func (c UpdateNode) apply(t *tables, index uint64) (ref, error) {
	return t.update(c.Node, index, func(n *overlay.Node) error {
		for _, a := range []struct {
			to   *netip.AddrPort
			from netip.AddrPort
		}{{&n.Control, c.Control}, {&n.Gossip, c.Gossip}} {
			switch {
			case !a.from.IsValid():
			case a.from.Port() == 0:
				return overlay.Errorf(overlay.Invalid, "address %s of node %s has no port", a.from,
					n.Name)
			default:
				*a.to = a.from
			}
		}
		var err error
		n.Labels, err = overlay.Relabelled(n.Labels, c.DropLabels, c.Labels)
		return err
	})
}

// RemoveNode permanently removes a node; its ID and key can never rejoin. The last manager cannot
// be removed. Apply returns a [RemovalResult].
type RemoveNode struct {
	Node overlay.NodeID `json:"node"`
	// Consent means that the node requested its own removal and has no endpoints, so its addresses
	// are freed after a cooldown. Otherwise they are fenced until Unfence.
	Consent bool `json:"consent"`
	// Force allows the fence to be lifted after a timeout; see View.Fences.
	Force bool  `json:"force,omitempty"`
	Now   int64 `json:"now,omitempty"` // Unix seconds
}

func (c RemoveNode) apply(t *tables, index uint64) (ref, error) {
	if _, removed := t.removals.m[c.Node]; removed {
		return ref{Node: c.Node}, nil
	}
	row, ok := t.nodes.m[c.Node]
	switch {
	case !ok:
		return ref{}, noNode(c.Node)
	case t.lastManager(c.Node):
		return ref{}, overlay.Errorf(overlay.InUse,
			"node %s is the last manager; promote another one first", row.Name)
	}
	s, err := t.sign(overlay.DomainRemoval, overlay.Removal{
		V: 1, Place: t.Place, Node: c.Node, Index: index,
	})
	if err != nil {
		return ref{}, err
	}
	if !c.Consent {
		m := t.members.m[c.Node]
		m.Removed, m.Forced = c.Now, c.Force
		t.members.edit()[c.Node] = m
	}
	t.removals.edit()[c.Node], t.removed = s, index
	delete(t.nodes.edit(), c.Node)
	delete(t.nodesByName, row.Name)
	t.changed(key{table: tNode, node: c.Node}, key{table: tRemoval, node: c.Node})
	for _, id := range slices.Sorted(maps.Keys(t.leased[c.Node])) {
		t.revokeLease(id, c.Node, c.Consent, c.Now)
	}
	return ref{Node: c.Node}, nil
}
