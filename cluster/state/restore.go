package state

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Admit adds the node on which a backup is being restored, in preparation for Recover. If an
// unreachable node has the same name, that node is renamed to NAME-old. A node whose ID and key are
// in the backup keeps its row.
func (s *State) Admit(n NewNode, a RecoveryInput) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.t
	if row, known := t.nodes.m[n.ID]; known && row.Key.Equal(n.Key) {
		_, err := UpdateNode{Node: n.ID, Control: n.Control, Gossip: n.Gossip}.apply(t, t.applied)
		return err
	}
	for _, h := range a.Held { // skip the numbers of nodes that joined after the backup
		for _, late := range h.Nodes {
			t.NextNumber = max(t.NextNumber, late.Number+1)
		}
	}
	if other, taken := t.nodesByName[n.Name]; taken {
		if _, reachable := a.Held[other]; !reachable {
			t.rename(other, n.Name+"-old")
		}
	}
	return t.addNode(n, overlay.Worker, "", t.applied)
}

// rename renames a node, first renaming any node that already has the name.
func (t *tables) rename(id overlay.NodeID, name string) {
	if other, taken := t.nodesByName[name]; taken {
		t.rename(other, name+"-old")
	}
	row, was := t.nodes.m[id], t.members.m[id]
	delete(t.nodesByName, row.Name)
	row.Name, was.Name = name, name
	t.nodes.edit()[id], t.members.edit()[id], t.nodesByName[name] = row, was, id
}

// Overview summarizes a state for display.
type Overview struct {
	Networks, Services, Tokens int
	Managers, Workers          []string // names
}

// Overview returns a summary of the view. It counts only tokens that are valid at now, in Unix
// seconds.
func (v *View) Overview(now int64) (o Overview) {
	o.Networks, o.Services = len(v.networks), len(v.services)
	for _, t := range v.Tokens {
		if t.Live(now) {
			o.Tokens++
		}
	}
	for _, n := range v.Nodes {
		if n.Role == overlay.Manager {
			o.Managers = append(o.Managers, n.Name)
		} else {
			o.Workers = append(o.Workers, n.Name)
		}
	}
	slices.Sort(o.Managers)
	slices.Sort(o.Workers)
	return o
}
