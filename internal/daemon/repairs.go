//go:build linux

package daemon

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// tellRepairs tells what others have changed of heddle's in the kernel, and who it was where the
// kernel says so, until ctx ends. What comes within a second is told together.
func (c *core) tellRepairs(ctx context.Context) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for before := c.loop.Status().Drift; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		now := c.loop.Status().Drift
		if !maps.Equal(before, now) {
			c.log.Info("others had changed what heddle has in the kernel; it is repaired",
				journal.Event(repaired(before, now, c.kernel.TakeChangers())))
		}
		before = now
	}
}

// repaired is the event of repairs by the counts before and after them.
func repaired(before, now map[string]uint64, by []string) event.Event {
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
