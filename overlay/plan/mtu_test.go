package plan

import (
	"testing"
	"time"
)

func TestMTUTrackerDelaysIncreases(t *testing.T) {
	begin := time.Unix(1e9, 0)
	var tracker MTUTracker
	for _, step := range []struct {
		after     time.Duration
		supported int
		want      int
		why       string
	}{
		{0, 1450, 1450, "the first value applies immediately"},
		{time.Second, 1350, 1350, "a decrease applies immediately"},
		{2 * time.Second, 8950, 1350, "an increase is delayed"},
		{61 * time.Second, 8950, 1350, "still delayed after 59 s"},
		{62 * time.Second, 8950, 8950, "the increase applies after a minute"},
		{63 * time.Second, 1350, 1350, "a second decrease applies immediately"},
		{64 * time.Second, 1450, 1350, "another increase starts the timer"},
		{100 * time.Second, 8950, 1350, "a larger value restarts it"},
		{130 * time.Second, 8950, 1350, "66 s after the first, 30 s after the second"},
		{140 * time.Second, 1450, 1350, "this smaller value was supported throughout"},
		{160 * time.Second, 1450, 1450, "it applies a minute after the restart"},
		{170 * time.Second, 8950, 1450, "again"},
		{180 * time.Second, 1450, 1450, "the increase is withdrawn"},
		{231 * time.Second, 8950, 1450, "the withdrawn increase does not count"},
	} {
		if got := tracker.Update(step.supported, begin.Add(step.after)); got != step.want {
			t.Errorf("after %s (%s): got %d, want %d", step.after, step.why, got, step.want)
		}
	}
}
