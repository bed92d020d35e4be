package plan

import (
	"testing"
	"time"
)

func TestMTUShrinksAtOnceAndGrowsLater(t *testing.T) {
	begin := time.Unix(1e9, 0)
	var h MTUTracker
	for _, step := range []struct {
		after time.Duration
		least int
		want  int
		why   string
	}{
		{0, 1450, 1450, "the first value applies at once"},
		{time.Second, 1350, 1350, "down at once"},
		{2 * time.Second, 8950, 1350, "not up at once"},
		{61 * time.Second, 8950, 1350, "nor after 59 s"},
		{62 * time.Second, 8950, 8950, "after a minute"},
		{63 * time.Second, 1350, 1350, "down at once"},
		{64 * time.Second, 1450, 1350, "agreement begins"},
		{100 * time.Second, 8950, 1350, "and again with a larger value"},
		{130 * time.Second, 8950, 1350, "66 s after the first, 30 s after the second"},
		{140 * time.Second, 1450, 1350, "this smaller value was supported throughout"},
		{160 * time.Second, 1450, 1450, "for a minute"},
		{170 * time.Second, 8950, 1450, "again"},
		{180 * time.Second, 1450, 1450, "the increase is withdrawn"},
		{231 * time.Second, 8950, 1450, "a minute after the first try, which does not count"},
	} {
		if got := h.Update(step.least, begin.Add(step.after)); got != step.want {
			t.Errorf("after %s (%s): got %d, want %d", step.after, step.why, got, step.want)
		}
	}
}
