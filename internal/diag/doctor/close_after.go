package doctor

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// nodesIgnoring returns the nodes that have joined with an older version, or were downgraded,
// since a service got a setting of the feature level.
func (m *Membership) nodesIgnoring(level int, hasSetting func(overlay.Service) bool) (names []string) {
	isUsed := false
	for _, s := range m.ClusterState.Services.All() {
		isUsed = isUsed || hasSetting(s)
	}
	if !isUsed {
		return nil
	}

	for id, node := range m.ClusterState.Nodes {
		if record, ok := m.Gossip.Record(id); ok && record.Hello.Level() < level {
			names = append(names, node.Name)
		}
	}
	slices.Sort(names)
	return names
}

func hasCloseAfter(s overlay.Service) bool { return s.Policy.CloseAfter != 0 }
