package state

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Admit adds the node on which a backup is being restored, in preparation for Recover. If an
// unreachable node has the same name, that node is renamed to NAME-old. A node whose ID and key are
// in the backup keeps its row.
func (s *State) Admit(n NewNode, input RecoveryInput) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	t := s.tables
	if row, known := t.nodes.rows[n.ID]; known && row.Key.Equal(n.Key) {
		update := UpdateNode{Node: n.ID, Control: n.Control, Gossip: n.Gossip}
		_, err := update.apply(t, t.applied)
		return err
	}

	// Skip the numbers of nodes that joined after the backup.
	for _, report := range input.Held {
		for _, node := range report.Nodes {
			t.NextNumber = max(t.NextNumber, node.Number+1)
		}
	}

	if other, taken := t.nodesByName[n.Name]; taken {
		if _, reachable := input.Held[other]; !reachable {
			t.renameNode(other, n.Name+"-old")
		}
	}
	return t.addNode(n, overlay.Worker, "", t.applied)
}

// renameNode renames a node, first renaming any node that already has the name.
func (t *tables) renameNode(id overlay.NodeID, name string) {
	if other, taken := t.nodesByName[name]; taken {
		t.renameNode(other, name+"-old")
	}

	row := t.nodes.rows[id]
	delete(t.nodesByName, row.Name)
	row.Name = name
	t.nodes.edit()[id] = row
	t.nodesByName[name] = id

	member := t.members.rows[id]
	member.Name = name
	t.members.edit()[id] = member
}

// Overview summarizes a state for display.
type Overview struct {
	Networks, Services, Tokens int
	Managers, Workers          []string // names
}

// Overview returns a summary of the view. It counts only tokens that are valid at now, in Unix
// seconds.
func (v *View) Overview(now int64) (o Overview) {
	o.Networks = len(v.networks)
	o.Services = len(v.services)
	for _, token := range v.Tokens {
		if token.Live(now) {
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
