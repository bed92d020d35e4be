//go:build linux

package daemon

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// A worker sees all of its own events, but only network events from other hosts.
func TestVisibleEvents(t *testing.T) {
	all := func() []event.Event {
		return []event.Event{
			{Node: "w1", Kind: event.Kernel, Action: "repaired"},
			{Node: "w2", Kind: event.Kernel, Action: "repaired"},
			{Node: "m1", Kind: event.Node, Action: "refused"},
			{Node: "w2", Kind: event.Endpoint, Action: "attached"},
		}
	}
	for role, want := range map[overlay.Role]int{overlay.Manager: 4, overlay.Worker: 2} {
		if got := visibleEvents(all(), role, "w1"); len(got) != want {
			t.Errorf("a %s sees %+v", role, got)
		}
	}
}
