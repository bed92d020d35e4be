package cluster

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
)

const (
	dutiesEvery = 2 * time.Second
	dutyTimeout = 5 * time.Second
)

// duties is what the leader does unasked: it keeps the Raft configuration to the node rows, and
// what else waits for others. Any manager closes streams of those whose certificates don't count.
func (m *Manager) duties(ctx context.Context) error {
	tick := time.NewTicker(dutiesEvery)
	defer tick.Stop()
	duties := []struct {
		what string
		do   func(context.Context) error
	}{
		{"hand over because of the clock", m.clock.yield},
		{"take former managers out of raft", m.dropDemoted},
		{"raise the cluster's feature level", m.levels.raise},
		{"free the addresses of removed nodes", m.fences.lift},
		{"replace the cluster's keys", m.keys.replace},
	}
	var pace wake.Pace
	for {
		pace.Wait(ctx)
		changed := m.state.Changed(m.state.View().Revision)
		leader := m.raft.LeaderChanged()
		m.raft.DropRevoked()
		for _, d := range duties {
			if !m.raft.Leads() {
				break
			}
			if err := d.do(ctx); err != nil && ctx.Err() == nil {
				m.Log.Warn(d.what+"; trying again", "err", err)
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
