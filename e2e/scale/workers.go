//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
)

// changes is the number of changes whose delivery to all workers is timed.
const changes = 10

// lightweight measures three real managers under the load of lightweight workers.
func (o options) lightweight(ctx context.Context, f *fleet.Fleet) error {
	ctx, cancel := context.WithTimeout(ctx, o.limit)
	defer cancel()
	if _, err := f.Run(ctx, fleet.GrowTo(fleet.Managers)); err != nil {
		return err
	}
	leader, err := f.Leader(ctx, f.Host(1))
	if err != nil {
		return err
	}
	followers := slices.DeleteFunc(slices.Clone(f.Members()), func(h *lab.Host) bool { return h == leader })
	term := f.Term()
	w, err := f.StartWorkers(ctx, o.workers)
	if err != nil {
		return err
	}
	defer w.Close()
	var took []time.Duration
	change := func() error {
		for range changes {
			begin := time.Now()
			if err := w.Change(ctx, leader); err != nil {
				return err
			}
			took = append(took, time.Since(begin).Round(time.Millisecond))
			if err := fleet.Sleep(ctx, time.Until(begin.Add(time.Second))); err != nil {
				return err
			}
		}
		return nil
	}
	for _, p := range []struct {
		name string
		run  func() error
	}{
		{fmt.Sprintf("%d lightweight workers join, stream and get a lease", o.workers), func() error { return w.AwaitJoins(ctx) }},
		{"all streams catch up", func() error { return w.AwaitConvergence(ctx) }},
		{"idle", func() error { return fleet.Sleep(ctx, o.idle) }},
		{"one change per second", change},
	} {
		begin := time.Now()
		usage, err := fleet.Measure(fleet.DaemonPIDs(f.Members()), p.run)
		if err != nil {
			return fmt.Errorf("step workers failed: %s: %w", p.name, err)
		}
		fmt.Printf("%s: %.1f s\n  leader:   %s\n", p.name, time.Since(begin).Seconds(), usage[leader])
		for _, h := range followers {
			fmt.Printf("  follower: %s\n", usage[h])
		}
	}
	slices.Sort(took)
	fmt.Printf("a change reaches all workers: median %s, max %s\n", took[changes/2], took[changes-1])
	if n := f.Term() - term; n > 0 {
		return fmt.Errorf("missed target: workers: %d elections", n)
	}
	begin := time.Now()
	if err := errors.Join(leader.KillDaemon(), w.Change(ctx, followers[0])); err != nil {
		return fmt.Errorf("step workers failed after the leader was killed: %w", err)
	}
	fmt.Printf("leader killed → the next change has reached all workers: %.1f s\n", time.Since(begin).Seconds())
	return nil
}
