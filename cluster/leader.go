package cluster

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
)

const (
	leaderTaskInterval = 2 * time.Second
	leaderTaskTimeout  = 5 * time.Second
)

// runLeaderTasks runs the leader's background tasks, such as keeping the Raft configuration in line
// with the node rows. On every manager, it also closes Raft connections whose certificates are no
// longer valid.
func (m *Manager) runLeaderTasks(ctx context.Context) error {
	tick := time.NewTicker(leaderTaskInterval)
	defer tick.Stop()
	tasks := []struct {
		what string
		do   func(context.Context) error
	}{
		{"transfer leadership because of clock skew", m.clock.stepDownIfSkewed},
		{"remove demoted managers from Raft", m.dropDemoted},
		{"raise the cluster's feature level", m.levels.raise},
		{"free the addresses of removed nodes", m.fences.lift},
		{"rotate the cluster's keys", m.keys.rotate},
	}
	var pace wake.Pace
	for {
		pace.Wait(ctx)
		changed := m.state.Changed(m.state.View().Revision)
		leader := m.raft.LeaderChanged()
		m.raft.DropRevoked()
		for _, task := range tasks {
			if !m.raft.IsLeader() {
				break
			}
			if err := task.do(ctx); err != nil && ctx.Err() == nil {
				m.Log.Warn("failed to "+task.what+"; retrying", "err", err)
			}
		}
		select {
		case <-changed:
		case <-leader:
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}
