//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/simcluster"
)

const (
	// timedChanges is the number of changes whose delivery to all workers is timed.
	timedChanges = 10
	// workersPerNetwork is the number of workers that have a lease in each network.
	workersPerNetwork = 50
)

// managerLoad measures three real managers, from which simulated workers all stream the cluster state.
type managerLoad struct {
	*fleet.Fleet
	*table
	peers   *simcluster.Peers
	leader  *lab.Host
	changes int
}

func (o options) managers(ctx context.Context, f *fleet.Fleet, results *table) (err error) {
	ctx, cancel := context.WithTimeout(ctx, o.limit)
	defer cancel()
	if _, err := f.Run(ctx, fleet.GrowTo(fleet.Managers)); err != nil {
		return err
	}
	m := &managerLoad{Fleet: f, table: results}
	if m.leader, err = f.Leader(ctx, f.Host(1)); err != nil {
		return err
	}
	if m.peers, err = simcluster.StartPeers(ctx, f.Cluster, f.Members()); err != nil {
		return err
	}

	results.start(fmt.Sprintf("| Three managers and %d simulated workers | Result |\n|---|--:|", o.workers))
	term := f.Term()
	if err := m.join(ctx, o.workers); err != nil {
		return err
	}
	if err := m.timeChanges(ctx); err != nil {
		return err
	}
	usage, err := m.leaderUsage(func() error { return fleet.Sleep(ctx, idlePeriod) })
	if err != nil {
		return err
	}
	m.addRow("the idle leader", usage)
	m.addRow("elections until then", f.Term()-term)
	return m.timeFailover(ctx)
}

func (m *managerLoad) leaderUsage(during func() error) (fleet.Usage, error) {
	usage, err := fleet.Measure(fleet.DaemonPIDs([]*lab.Host{m.leader}), during)
	return usage[m.leader], err
}

func (m *managerLoad) join(ctx context.Context, workers int) error {
	join := simcluster.Join{Count: workers, Watch: true}
	for i := 0; i*workersPerNetwork < workers; i++ {
		name := fmt.Sprint("workers", i)
		if _, err := fleet.CreateNetwork(ctx, m.leader, name, fmt.Sprintf("10.%d.0.0/16", 200+i)); err != nil {
			return err
		}
		join.Networks = append(join.Networks, name)
	}

	begin := time.Now()
	usage, err := m.leaderUsage(func() error {
		if err := m.peers.Join(ctx, join); err != nil {
			return err
		}
		return errors.Join(m.peers.Announce(ctx), m.change(ctx, m.leader))
	})
	if err == nil {
		m.addRow("the workers join, get a lease and receive the whole cluster state", seconds(time.Since(begin)))
		m.addRow("the leader meanwhile", usage)
	}
	return err
}

func (m *managerLoad) timeChanges(ctx context.Context) error {
	var took []time.Duration
	for range timedChanges {
		begin := time.Now()
		if err := m.change(ctx, m.leader); err != nil {
			return err
		}
		took = append(took, time.Since(begin))
		if err := fleet.Sleep(ctx, time.Until(begin.Add(time.Second))); err != nil {
			return err
		}
	}
	m.addRow(fmt.Sprint("a change reaches all workers, median of ", timedChanges),
		formatValue(ms(simcluster.Median(took)))+" ms")
	return nil
}

func (m *managerLoad) timeFailover(ctx context.Context) error {
	leader, err := m.Leader(ctx, m.leader)
	if err != nil {
		return err
	}
	follower := m.Members()[(slices.Index(m.Members(), leader)+1)%fleet.Managers]

	begin := time.Now()
	if err := errors.Join(leader.KillDaemon(), m.change(ctx, follower)); err != nil {
		return fmt.Errorf("after the leader was killed: %w", err)
	}
	m.addRow("leader killed, until the next change has reached all workers", seconds(time.Since(begin)))
	return nil
}

// change creates a network through a manager, and waits until all workers have received it.
func (m *managerLoad) change(ctx context.Context, manager *lab.Host) error {
	var id string
	if err := cluster.Eventually(ctx, time.Minute, func(ctx context.Context) (err error) { // there may be no leader yet
		m.changes++
		id, err = fleet.CreateNetwork(ctx, manager, fmt.Sprint("change", m.changes))
		return err
	}); err != nil {
		return err
	}
	return m.peers.AwaitNetwork(ctx, id)
}
