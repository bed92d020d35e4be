package state

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Transaction applies commands at one revision, or none of them. Apply returns a [TransactionResult].
type Transaction struct {
	If       map[string]string `json:"if,omitempty"` // see overlay.Transaction
	Commands Batch             `json:"commands"`

	// Set by stage.
	next    *tables
	effects []effect
	err     error
}

// effect is a command that has changed an object.
type effect struct {
	operation string
	object    Object
}

// stage runs the commands on a copy of the state. That needs no lock, so a large transaction does not
// hold up readers, such as the votes on floating IPs.
func (c Transaction) stage(s *State, index uint64) Transaction {
	t, err := s.copyIf(c.If)
	if err != nil {
		return Transaction{err: err}
	}

	t.applied = index
	t.maybeBare = map[overlay.NetworkID]bool{}
	for _, command := range c.Commands {
		removed, changes := t.removedBy(command), len(t.changes)
		r, err := t.apply(command, index)
		if err != nil {
			return Transaction{err: err}
		}
		if len(t.changes) > changes {
			c.effects = append(c.effects, effect{kindOf(command).name, t.changedObject(command, r, removed)})
		}
	}

	maybeBare := sortedKeys(t.maybeBare)
	t.maybeBare = nil
	for _, id := range maybeBare {
		if t.networks.rows[id] != nil {
			t.dropBareLeases(id)
		}
	}
	c.next = t
	return c
}

func (c Transaction) apply(t *tables, _ uint64) (ref, error) {
	if c.err == nil {
		*t = *c.next
	}
	return ref{}, c.err
}

// copyIf returns an independent copy of the tables, if the definitions have the given versions.
func (s *State) copyIf(versions map[string]string) (*tables, error) {
	t, err := s.Snapshot().file.toTables()
	if err != nil {
		return nil, overlay.Errorf(overlay.Internal, "failed to copy the cluster state: %w", err)
	}

	current := (&State{tables: t}).Definitions().Versions
	for _, key := range sortedKeys(versions) {
		if current[key] != versions[key] {
			return nil, overlay.Errorf(overlay.Conflict, "the definitions of %.80q have changed since they were read", key)
		}
	}
	return t, nil
}

// TransactionResult is the result of a [Transaction] or of [SetOwner].
type TransactionResult struct{ Revision uint64 }

func transactionResult(t *tables, _ ref) (any, error) {
	return TransactionResult{Revision: t.revision}, nil
}

// Batch is a list of commands that change definitions.
type Batch []Command

// batchEntry is a command of a batch in the "command" format.
type batchEntry[Body any] struct {
	Kind string `json:"kind"`
	Body Body   `json:"body"`
}

func changesDefinitions(c Command) bool {
	switch c.(type) {
	case UpdateParams, UpdateNode, CreateNetwork, UpdateNetwork, RemoveNetwork, SetPolicy,
		CreateService, UpdateService, RemoveService,
		CreateFloating, RemoveFloating, CreateEgressIP, RemoveEgressIP, SetOwner:
		return true
	}
	return false
}

func (b Batch) MarshalJSON() ([]byte, error) {
	var entries []batchEntry[Command]
	for _, c := range b {
		if !changesDefinitions(c) {
			return nil, fmt.Errorf("a transaction cannot hold the command %s", kindOf(c).name)
		}
		entries = append(entries, batchEntry[Command]{Kind: kindOf(c).name, Body: c})
	}
	return json.Marshal(entries)
}

func (b *Batch) UnmarshalJSON(data []byte) error {
	var entries []batchEntry[json.RawMessage]
	if err := decodeStrict(data, &entries); err != nil {
		return err
	}

	for _, e := range entries {
		kind, _ := kindNamed(e.Kind)
		if !changesDefinitions(kind.body) {
			return fmt.Errorf("a transaction cannot hold the command %.32q", e.Kind)
		}
		c, err := kind.decode(e.Body)
		if err != nil {
			return err
		}
		*b = append(*b, c)
	}
	return nil
}

// Draft is a private copy of the state, on which the leader builds a transaction. Unlike those of other
// states, its views show later changes to networks and services, so that a command copies no table.
type Draft struct {
	*State
	Transaction Transaction // has the changes of definitions that have succeeded
}

// Draft returns a copy of the state, or an error of kind Conflict unless the definitions have the versions.
func (s *State) Draft(versions map[string]string) (*Draft, error) {
	t, err := s.copyIf(versions)
	if err != nil {
		return nil, err
	}
	return &Draft{State: &State{tables: t}, Transaction: Transaction{If: versions}}, nil
}

// Add applies a command to the draft, and returns its result.
func (d *Draft) Add(c Command) (any, error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	t := d.tables
	t.networks.shared, t.services.shared, d.view = false, false, nil
	r, err := t.apply(c, t.applied+1)
	if err != nil {
		return nil, err
	}

	if changesDefinitions(c) {
		d.Transaction.Commands = append(d.Transaction.Commands, c)
	}
	return kindOf(c).result(t, r)
}

// SetOwner changes the owner of a floating IP or else an egress IP. Other objects have theirs in a label.
// Apply returns a [TransactionResult].
type SetOwner struct {
	Address  netip.Addr `json:"address,omitzero"`
	EgressIP string     `json:"egressIP,omitempty"`
	Owner    string     `json:"owner"`
}

func (c SetOwner) apply(t *tables, _ uint64) (ref, error) {
	if err := overlay.ValidateName("owner", c.Owner); err != nil {
		return ref{}, err
	}

	if c.Address.IsValid() {
		i, ok := findFloating(t.Floating, c.Address)
		if !ok {
			return ref{}, noFloating(c.Address)
		}
		t.Floating = slices.Clone(t.Floating)
		t.Floating[i].Owner = c.Owner
		t.markChanged(rowKey{kind: floatingRow})
		return ref{}, nil
	}

	i, ok := findEgressIP(t.EgressIPs, c.EgressIP)
	if !ok {
		return ref{}, NoEgressIP(c.EgressIP)
	}
	t.EgressIPs = slices.Clone(t.EgressIPs)
	t.EgressIPs[i].Owner = c.Owner
	t.markChanged(rowKey{kind: egressIPsRow})
	return ref{}, nil
}
