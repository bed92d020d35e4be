//go:build linux

package harness

import (
	"testing"
	"time"
)

func TestPollPause(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ attempt, waited, timeout, want time.Duration }{
		{10 * ms, 10 * ms, time.Minute, 10 * ms},
		{10 * ms, 500 * ms, time.Minute, 100 * ms},
		{10 * ms, 30 * time.Second, time.Minute, 200 * ms},
		{time.Second, 30 * time.Second, time.Minute, time.Second},
		{time.Second, time.Second, 2 * time.Second, 100 * ms},
	} {
		if got := pollPause(c.attempt, c.waited, c.timeout); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
