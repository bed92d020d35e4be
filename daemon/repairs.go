//go:build linux

package daemon

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// reportRepairs logs an event when kernel state that another process changed has been repaired,
// naming the process if the kernel reports it. Repairs are batched per second.
func (c *core) reportRepairs(ctx context.Context) error {
	var before map[string]uint64
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.reconciler.Repaired():
		}
		select {
		case <-ctx.Done():
			return nil
		case <-wake.Tick(time.Second):
		}

		after := c.reconciler.Status().Drift
		if !maps.Equal(before, after) {
			c.log.Info("repaired kernel state that was changed externally",
				journal.Event(repairEvent(before, after, c.kernel.TakeChangers())))
		}
		before = after
	}
}

// repairEvent builds the event from the drift counters before and after the repairs.
func repairEvent(before, after map[string]uint64, processes []string) event.Event {
	var kinds []string
	for _, kind := range slices.Sorted(maps.Keys(after)) {
		if after[kind] > before[kind] {
			kinds = append(kinds, kind)
		}
	}

	e := event.Event{
		Kind:       event.Kernel,
		Action:     "repaired",
		Attributes: map[string]string{"what": strings.Join(kinds, ", ")},
	}
	if len(processes) > 0 {
		e.Attributes["by"] = strings.Join(processes, ", ")
	}
	return e
}
