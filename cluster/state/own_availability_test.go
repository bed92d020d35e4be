package state

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestWorkerUndoesOnlyItsOwnDrain(t *testing.T) {
	own := func(a overlay.Availability) Command { return SetOwnAvailability{nid("w1"), a} }
	byManager := func(a overlay.Availability) Command { return SetAvailability{nid("w1"), a} }
	const drain, pause, active = overlay.Drain, overlay.Pause, overlay.Active
	for name, tc := range map[string]struct {
		before []Command
		last   Command
		kind   overlay.Kind // of the refusal, if any
		want   overlay.Availability
	}{
		"drain":                    {nil, own(drain), "", drain},
		"activate when active":     {nil, own(active), "", active},
		"undo":                     {[]Command{own(drain), own(drain)}, own(active), "", active},
		"pause":                    {nil, own(pause), overlay.Invalid, active},
		"undo a manager's drain":   {[]Command{byManager(drain), own(drain)}, own(active), overlay.Denied, drain},
		"a manager confirms it":    {[]Command{own(drain), byManager(drain)}, own(active), overlay.Denied, drain},
		"escape a manager's pause": {[]Command{byManager(pause)}, own(drain), overlay.Denied, pause},
	} {
		t.Run(name, func(t *testing.T) {
			w := threeNodes(t)
			w.do(append([]Command{SetLevel{Level}}, tc.before...)...)
			_, err := w.try(tc.last)
			if (err != nil) != (tc.kind != "") || err != nil && overlay.KindOf(err) != tc.kind {
				t.Errorf("error = %v, want kind %q", err, tc.kind)
			}
			if got := w.s.View().Nodes[nid("w1")].Availability; got != tc.want {
				t.Errorf("availability = %s, want %s", got, tc.want)
			}
		})
	}
}
