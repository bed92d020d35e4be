//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/fleet"
)

const (
	// baseline is the cluster size that idle usage at full size is compared with.
	baseline = 10
	// restartTarget is how soon all nodes must be ready after a simultaneous restart.
	restartTarget = time.Minute
)

// selectsDaemons reports whether any step with real daemons is selected.
func (o options) selectsDaemons() bool {
	isSelected := func(s fleet.Step) bool { return o.steps.MatchString(s.Name) }
	return o.steps.MatchString("idle") || slices.ContainsFunc(fleet.Disruptions(), isSelected)
}

// daemons runs the steps with real daemons. It stops at a step that fails, but not at one that
// only misses a target.
func (o options) daemons(ctx context.Context, f *fleet.Fleet) error {
	var steps []fleet.Step
	var idle []fleet.Usage // of a worker, at each size
	for _, n := range slices.Compact([]int{min(baseline, o.nodes), o.nodes}) {
		steps = append(steps, fleet.GrowTo(n))
		if o.steps.MatchString("idle") {
			steps = append(steps, fleet.Step{Name: "idle", Run: func(f *fleet.Fleet, ctx context.Context) error {
				worker, leader, err := f.Idle(ctx, o.idle)
				if err == nil {
					idle = append(idle, worker)
					fmt.Printf("  idle worker at %d nodes: %s\n  idle leader at %d nodes: %s\n", n, worker, n, leader)
				}
				return err
			}})
		}
	}
	for _, s := range fleet.Disruptions() {
		if o.steps.MatchString(s.Name) {
			steps = append(steps, s)
		}
	}
	var missed error
	miss := func(format string, args ...any) {
		missed = errors.Join(missed, fmt.Errorf("missed target: "+format, args...))
	}
	fmt.Printf("%-8s  %-15s %5s %9s %12s %10s %9s\n",
		"ended", "step", "nodes", "duration", "daemons' CPU", "false down", "elections")
	for _, s := range steps {
		limited, cancel := context.WithTimeout(ctx, o.limit)
		r, err := f.Run(limited, s)
		cancel()
		fmt.Printf("%s  %-15s %5d %7.1f s %10.1f s %10d %9d\n", time.Now().Format(time.TimeOnly), s.Name,
			len(f.Members()), r.Took.Seconds(), r.CPU.Seconds(), len(r.FalseDown), r.Elections)
		if len(r.FalseDown) > 0 {
			miss("%s: %d false down reports, such as: %s", s.Name, len(r.FalseDown), r.FalseDown[0])
		}
		if r.Elections > 0 && !s.Elects {
			miss("%s: %d elections", s.Name, r.Elections)
		}
		if s.Name == "restart-all" && r.Took > restartTarget {
			miss("%s: took longer than %s", s.Name, restartTarget)
		}
		if err != nil {
			return errors.Join(fmt.Errorf("step %s failed: %w", s.Name, err), missed)
		}
	}
	if len(idle) == 2 && idle[1].CPU > 2*idle[0].CPU {
		miss("an idle worker uses %.1f times as much CPU at %d nodes as at %d; the target is 2",
			idle[1].CPU/idle[0].CPU, o.nodes, baseline)
	}
	return missed
}
