package histogram_test

import (
	"testing"
	"time"

	"github.com/heddle-net/heddle/internal/histogram"
)

func TestBucketsAreCumulative(t *testing.T) {
	var d histogram.Durations
	for _, took := range []time.Duration{0, time.Millisecond, time.Millisecond + 1, time.Minute} {
		d.Add(took)
	}
	d.AddUnfinished(2 * time.Second)
	c := d.Counts()
	if want := time.Minute + 2*time.Second + 2*time.Millisecond + 1; c.Count != 5 || c.Sum != want {
		t.Errorf("count = %d, sum = %v; want 5 and %v", c.Count, c.Sum, want)
	}
	for within, want := range map[time.Duration]uint64{
		100 * time.Microsecond: 1, time.Millisecond: 2, 2500 * time.Microsecond: 3, 10 * time.Second: 3,
	} {
		if c.Within[within] != want {
			t.Errorf("got %d durations within %v, want %d", c.Within[within], within, want)
		}
	}
}
