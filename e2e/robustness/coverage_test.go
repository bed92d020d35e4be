//go:build linux

package robustness

import (
	"maps"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

func TestEveryEventHasAnAction(t *testing.T) {
	if got, want := slices.Sorted(maps.Keys(actions)), slices.Sorted(slices.Values(model.Events())); !slices.Equal(got, want) {
		t.Errorf("actions: %v\nevents:  %v", got, want)
	}
	if got, want := slices.Sorted(maps.Keys(chores)), slices.Sorted(slices.Values(model.Chores)); !slices.Equal(got, want) {
		t.Errorf("chores:  %v\nmodel's: %v", got, want)
	}
}

// A change to the model gives each seed another plan. CI must still meet every feature and fault.
func TestFixedSeedsCoverEverything(t *testing.T) {
	faults := []string{"restart", "stop", "downtime", "power-off", "upgrade", "partition", "stop-managers", "key-rotate", "restore"}
	uncovered := func(seeds ...uint64) []string {
		missing := slices.Clone(faults)
		for _, f := range model.AllFeatures() {
			missing = append(missing, string(f))
		}
		for _, seed := range seeds {
			plan := model.Generate(seed)
			missing = slices.DeleteFunc(missing, func(name string) bool {
				return plan.Features.Has(model.Feature(name)) || slices.ContainsFunc(plan.Steps, func(s model.Step) bool { return s.Event == name })
			})
		}
		return missing
	}

	if missing := uncovered(fixedSeeds...); len(missing) > 0 {
		t.Errorf("the seeds %v lack %v; choose others for fixedSeeds", fixedSeeds, missing)
	}
}
