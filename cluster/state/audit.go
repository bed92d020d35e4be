package state

import (
	"cmp"
	"time"

	"github.com/heddle-net/heddle/internal/localuser"
	"github.com/heddle-net/heddle/overlay"
)

// Author records who proposed a command. It is stored in the Raft log entry but not in the state, so
// it affects neither digests nor snapshots.
type Author struct {
	Node overlay.NodeID `json:"node,omitempty"` // from its certificate; empty for a joining node
	localuser.User
	Time time.Time `json:"time"` // on the leader's clock
}

// Change describes a command that has an author and has changed the state.
type Change struct {
	Time      time.Time
	Revision  uint64
	Operation string // the command's name, such as create-network
	Node      string // name of the author's node
	localuser.User
	Object Object
}

// Object identifies what a command changed. It is zero for the cluster's settings and keys.
type Object struct {
	ID, Name string
	Network  string // name of a service's network, or of the network itself
}

// OnChange sets a function that Apply calls for each [Change], also when the log is replayed. The
// function must not block or use s. Call OnChange before the first Apply.
func (s *State) OnChange(f func(Change)) { s.onChange = f }

// removedBy returns the object that the command removes, whose name is unknown afterwards.
func (t *tables) removedBy(c Command) Object {
	switch c := c.(type) {
	case RemoveNetwork:
		return t.object(ref{Network: c.ID})
	case RemoveService:
		return t.object(ref{Service: c.ID})
	case RemoveEgressIP:
		return Object{Name: c.Name}
	case RemoveFloating:
		return Object{Name: c.Address.String()}
	}
	return Object{}
}

// object returns the most specific object in r.
func (t *tables) object(r ref) Object {
	if s := t.services.rows[r.Service]; s != nil {
		return Object{ID: string(s.ID), Name: s.Name, Network: t.networkName(s.Network)}
	}
	if r.Network != "" {
		name := t.networkName(r.Network)
		return Object{ID: string(r.Network), Name: name, Network: name}
	}
	if r.Node != "" {
		return Object{ID: string(r.Node), Name: t.nodeName(r.Node)}
	}
	return Object{ID: r.Token}
}

// nodeName returns the name of a current or removed node.
func (t *tables) nodeName(id overlay.NodeID) string {
	return cmp.Or(t.nodes.rows[id].Name, t.members.rows[id].Name, id.Short())
}

// changedObject returns the object of a command that was just applied. removed is the result of removedBy.
func (t *tables) changedObject(c Command, r ref, removed Object) Object {
	switch c := c.(type) {
	case CreateFloating:
		return Object{Name: c.Address.String()}
	case CreateEgressIP:
		return Object{Name: c.Name}
	case SetOwner:
		return Object{Name: cmp.Or(c.EgressIP, c.Address.String())}
	}
	return cmp.Or(removed, t.object(r))
}

// reportChanges calls onChange for a command that was just applied, or for each command of a transaction.
func (s *State) reportChanges(e envelope, c Command, r ref, removed Object) {
	t := s.tables
	effects := []effect{{e.Kind, t.changedObject(c, r, removed)}}
	if transaction, ok := c.(Transaction); ok {
		effects = transaction.effects
	}

	for _, effect := range effects {
		s.onChange(Change{
			Time:      e.By.Time,
			Revision:  t.revision,
			Operation: effect.operation,
			Node:      t.nodeName(cmp.Or(e.By.Node, r.Node)),
			User:      e.By.User,
			Object:    effect.object,
		})
	}
}
