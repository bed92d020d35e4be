package doctor

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// nodesIgnoringCloseAfter returns the nodes that have joined with an older version, or were downgraded,
// since a service got the setting.
func (m *Membership) nodesIgnoringCloseAfter() (names []string) {
	isUsed := false
	for _, s := range m.ClusterState.Services.All() {
		isUsed = isUsed || s.Policy.CloseAfter != 0
	}
	if !isUsed {
		return nil
	}

	for id, node := range m.ClusterState.Nodes {
		if record, ok := m.Gossip.Record(id); ok && record.Hello.Level() < overlay.CloseAfterLevel {
			names = append(names, node.Name)
		}
	}
	slices.Sort(names)
	return names
}
