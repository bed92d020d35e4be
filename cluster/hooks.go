package cluster

import (
	"context"

	"github.com/heddle-net/heddle/cluster/hookrunner"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/hook"
)

// Hooks returns the runner of this manager's hooks.
func (m *Manager) Hooks() *hookrunner.Runner { return m.hooks }

// hookCluster implements hookrunner.Cluster.
type hookCluster struct{ *voters }

func (c hookCluster) Observe() (hook.Observation, <-chan struct{}) {
	stats, v := c.raft.Stats(), c.state.View()
	o := hook.Observation{
		At: c.Now(), Self: c.Self, Nodes: v.Nodes, Ready: map[overlay.NodeID]bool{}, Installed: map[overlay.NodeID][]string{},
		Leadership: hook.Leadership{Term: stats.Term, HasLeader: stats.Leader != "", IsLeader: c.raft.IsLeader()},
	}
	for id, n := range v.Nodes {
		o.Ready[id] = c.isReady(id)
		if record, ok := c.Observer.Record(id); ok && n.Role == overlay.Manager {
			o.Installed[id] = record.Hooks
		}
	}
	return o, c.state.Changed(v.Revision)
}

func (c hookCluster) Nodes(ctx context.Context) ([]overlay.NodeRow, error) {
	return calls.Client{Send: c.Client.Do}.Nodes(ctx)
}
