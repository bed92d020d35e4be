package wake

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pace
		for _, c := range []struct {
			idle   time.Duration
			rounds int
			want   time.Duration
		}{
			{0, paceBurst, 0},
			{0, 100, 100 * paceInterval},
			{paceInterval, 1, 0},
			{time.Hour, paceBurst + 1, paceInterval},
		} {
			time.Sleep(c.idle)
			begin := time.Now()
			for range c.rounds {
				p.Wait(t.Context())
			}
			if took := time.Since(begin); took != c.want {
				t.Errorf("after %v, %d rounds took %v, want %v", c.idle, c.rounds, took, c.want)
			}
		}
	})
}
