package cluster

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
)

const (
	leaderTaskInterval = 2 * time.Second
	leaderTaskTimeout  = 5 * time.Second
)

// leaderTask is a background task that the leader repeats.
type leaderTask struct {
	run     func(context.Context) error
	failure string // logged if run fails
}

// runLeaderTasks runs the leader's background tasks, such as keeping the Raft configuration in line
// with the node rows. On every manager, it also closes Raft connections whose certificates are no
// longer valid.
func (m *Manager) runLeaderTasks(ctx context.Context) error {
	tasks := []leaderTask{
		{run: m.clock.stepDownIfSkewed, failure: "failed to transfer leadership because of clock skew; retrying"},
		{run: m.dropDemoted, failure: "failed to remove demoted managers from Raft; retrying"},
		{run: m.levels.raise, failure: "failed to raise the cluster's feature level; retrying"},
		{run: m.fences.lift, failure: "failed to free the addresses of removed nodes; retrying"},
		{run: m.keys.rotate, failure: "failed to rotate the cluster's keys; retrying"},
	}

	tick := time.NewTicker(leaderTaskInterval)
	defer tick.Stop()
	var pace wake.Pace
	for {
		pace.Wait(ctx)
		stateChanged := m.state.Changed(m.state.View().Revision)
		leaderChanged := m.raft.LeaderChanged()

		m.raft.DropRevoked()
		for _, task := range tasks {
			if !m.raft.IsLeader() {
				break
			}
			if err := task.run(ctx); err != nil && ctx.Err() == nil {
				lasting.Warn(m.Log, leaderTaskInterval, task.failure, "err", err)
			}
		}

		select {
		case <-stateChanged:
		case <-leaderChanged:
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}
