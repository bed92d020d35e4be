package cluster

import (
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/histogram"
)

// Counts holds a manager's metrics.
type Counts struct {
	Raft            raftnode.Stats
	IsLeader        bool
	Commits, Writes histogram.Counts // see raftnode.Times
	State           state.Counts
	Free            []state.FreeIPv4 // the networks with the fewest free addresses
}

// Counts returns this manager's metrics without contacting other nodes. networks limits the length
// of Free.
func (m *Manager) Counts(networks int) Counts {
	return Counts{
		Raft:     m.raft.Stats(),
		IsLeader: m.raft.IsLeader(),
		State:    m.state.View().Counts(),
		Free:     m.state.FreeIPv4(networks, m.Now().Unix()),
		Commits:  m.raft.Times.Commits.Counts(),
		Writes:   m.raft.Times.Writes.Counts(),
	}
}
