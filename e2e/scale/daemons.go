//go:build linux

package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/fleet"
)

// disruptions returns the selected steps for real daemons.
func (o options) disruptions() []fleet.Step {
	return slices.DeleteFunc(fleet.Disruptions(), func(s fleet.Step) bool { return !o.steps.MatchString(s.Name) })
}

// daemons checks that a cluster of real daemons converges after each step. False reports and elections
// are not failures, because the daemons compete for the CPU as they would not on separate machines.
func (o options) daemons(ctx context.Context, f *fleet.Fleet, results *table) error {
	results.start(fmt.Sprintf(
		"| Step, with %d real daemons | Duration | CPU time per daemon | False \"down\" reports | Elections |\n|---|--:|--:|--:|--:|",
		o.nodes))
	for _, s := range append([]fleet.Step{fleet.GrowTo(o.nodes)}, o.disruptions()...) {
		limited, cancel := context.WithTimeout(ctx, o.limit)
		r, err := f.Run(limited, s)
		cancel()
		if err != nil {
			return fmt.Errorf("step %s failed: %w", s.Name, err)
		}

		results.addRow("`"+s.Name+"`", seconds(r.Took), seconds(r.CPU/time.Duration(o.nodes)), len(r.FalseDown), r.Elections)
		if len(r.FalseDown) > 0 {
			fmt.Println("  for example:", r.FalseDown[0])
		}
	}
	return nil
}
