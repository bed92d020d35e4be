package cluster

import (
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/histogram"
)

// Counts are what a manager has counted, and what the managers' state has.
type Counts struct {
	Raft            raftnode.Stats
	Leads           bool
	Commits, Writes histogram.Counts // see raftnode.Times
	State           state.Counts
	Free            []state.FreeIPv4 // of the networks that have the fewest
}

// Counts looks at this manager's own state; it waits for nobody. It names at most so many networks.
func (m *Manager) Counts(networks int) Counts {
	return Counts{
		Raft: m.raft.Stats(), Leads: m.raft.Leads(), State: m.state.View().Counts(),
		Free:    m.state.FreeIPv4(networks, m.Now().Unix()),
		Commits: m.raft.Times.Commits.Counts(), Writes: m.raft.Times.Writes.Counts(),
	}
}
