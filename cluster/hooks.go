package cluster

import (
	"context"

	"github.com/heddle-net/heddle/cluster/hookrunner"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/hook"
)

// Hooks returns the runner of this manager's hooks.
func (m *Manager) Hooks() *hookrunner.Runner { return m.hooks }

// HookReports implements rpc.HookReporter.
func (m *Manager) HookReports(ctx context.Context) (hook.Reports, error) {
	return m.hooks.Reports(rpc.CallerOf(ctx).Node), nil
}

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
		if n.Role != overlay.Manager {
			continue
		}
		if record, ok := c.Observer.Record(id); ok {
			o.Installed[id] = record.Hooks
		}
	}
	return o, c.state.Changed(v.Revision)
}

func (c hookCluster) AskLeader(ctx context.Context) (hook.Reports, error) {
	return c.Client.HookReports(ctx)
}
