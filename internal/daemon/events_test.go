//go:build linux

package daemon

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// A worker hears of other hosts what is about networks, and of its own all.
func TestWhatWorkersAreTold(t *testing.T) {
	all := func() []event.Event {
		return []event.Event{
			{Node: "w1", Kind: event.Kernel, Action: "repaired"},
			{Node: "w2", Kind: event.Kernel, Action: "repaired"},
			{Node: "m1", Kind: event.Node, Action: "refused"},
			{Node: "w2", Kind: event.Endpoint, Action: "attached"},
		}
	}
	for role, want := range map[overlay.Role]int{overlay.Manager: 4, overlay.Worker: 2} {
		if got := tellable(all(), role, "w1"); len(got) != want {
			t.Errorf("a %s is told %+v", role, got)
		}
	}
}
