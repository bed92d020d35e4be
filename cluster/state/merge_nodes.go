package state

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// collectRemovals records the nodes that were removed after the snapshot.
func (m *merger) collectRemovals(removals map[overlay.NodeID]overlay.Signed) {
	for _, signed := range removals {
		removal, err := m.trust().CheckRemoval(signed)
		if err == nil && m.Removals[removal.Node].Body == nil {
			m.removedNodes = append(m.removedNodes, removal.Node)
		}
	}
}

// adoptNode adopts a node that joined after the snapshot, and adds its name to usedNames.
func (m *merger) adoptNode(n overlay.Node, usedNames map[string]bool) {
	_, exists := m.Nodes[n.ID]
	_, wasRemoved := m.Removals[n.ID]
	if exists || wasRemoved || slices.Contains(m.removedNodes, n.ID) {
		return
	}

	identity, err := m.trust().CheckIdentity(n.Identity)
	isAuthentic := err == nil && identity.Node == n.ID && identity.Key.Equal(n.Key)
	if isAuthentic && usedNames[n.Name] {
		m.displace(n, usedNames)
	}
	if !isAuthentic || usedNames[n.Name] {
		m.noteLost("node %s: run `heddle leave --force` on it, then join again", n.Name)
		return
	}

	n.Index = m.Applied
	if m.legacy {
		n.Role = overlay.Worker
	}
	m.Nodes[n.ID] = n
	m.Members[n.ID] = member{Name: n.Name}
	usedNames[n.Name] = true
	m.NextNumber = max(m.NextNumber, n.Number+1)
	m.Learned.Nodes++
}

// verifiedNode returns a node that joined later, with only those settings that can be verified.
// Labels decide which nodes may hold a floating IP, so a worker must not be able to invent them.
func (m *merger) verifiedNode(n overlay.Node, from overlay.NodeID) overlay.Node {
	if m.legacy {
		return n
	}

	var settings overlay.NodeSettings
	if m.settings != nil {
		settings = m.settings.Nodes[n.ID]
	} else if m.trusted[from] {
		settings = n.Settings()
	}

	n.Role = overlay.Worker
	return m.withSettings(n, settings)
}

// updateNodes applies verified settings to the nodes that this state has.
func (m *merger) updateNodes(settings map[overlay.NodeID]overlay.NodeSettings) {
	for _, n := range sortedValues(m.Nodes) {
		if m.edited[rowKey{kind: nodeRow, node: n.ID}] || m.removedSince(n.ID) {
			continue
		}
		if next := m.withSettings(n, settings[n.ID]); !sameJSON(n, next) {
			next.Index = m.Applied
			m.Nodes[n.ID] = next
			m.noteUpdated("node " + n.Name)
		}
	}
}

// removedSince reports whether a node that is ahead holds a valid removal of the given node.
func (m *merger) removedSince(id overlay.NodeID) bool {
	return slices.ContainsFunc(m.ahead, func(report nodeReport) bool {
		removal, err := m.trust().CheckRemoval(report.Removals[id])
		return err == nil && removal.Node == id
	})
}

// withSettings returns the node with the settings applied. A recovery removes unreachable managers
// from the cluster, so roles change only if an operator has asked for the recovery.
func (m *merger) withSettings(n overlay.Node, settings overlay.NodeSettings) overlay.Node {
	n.Availability = cmp.Or(settings.Availability, overlay.Active)
	n.SelfDrained = false // checkpoints do not say who drained it
	n.Labels = settings.Labels
	if m.unattended {
		return n
	}

	n.Role = overlay.Worker
	if settings.Manager {
		n.Role = overlay.Manager
	}
	return n
}
