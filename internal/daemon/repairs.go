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
	for before := map[string]uint64(nil); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-c.loop.Repaired():
		}
		select {
		case <-ctx.Done():
			return nil
		case <-wake.Tick(time.Second):
		}
		now := c.loop.Status().Drift
		if !maps.Equal(before, now) {
			c.log.Info("repaired kernel state that was changed externally",
				journal.Event(repairEvent(before, now, c.kernel.TakeChangers())))
		}
		before = now
	}
}

// repairEvent builds the event from the drift counters before and after the repairs.
func repairEvent(before, now map[string]uint64, by []string) event.Event {
	var what []string
	for _, kind := range slices.Sorted(maps.Keys(now)) {
		if now[kind] > before[kind] {
			what = append(what, kind)
		}
	}
	e := event.Event{
		Kind: event.Kernel, Action: "repaired",
		Attributes: map[string]string{"what": strings.Join(what, ", ")},
	}
	if len(by) > 0 {
		e.Attributes["by"] = strings.Join(by, ", ")
	}
	return e
}
