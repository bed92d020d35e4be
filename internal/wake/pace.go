package wake

import (
	"context"
	"time"
)

const (
	paceBurst = 32                    // rounds that may follow each other at once
	paceEvery = 20 * time.Millisecond // between rounds after those
)

// Pace slows down a loop that is woken all the time, so that one round takes many changes together.
// A loop that is woken now and then never waits. The zero value is ready, for one goroutine.
type Pace struct {
	due time.Time // when the rounds so far would have ended, at one in paceEvery
}

// Wait returns when the next round may begin: after 20 ms at most, or when ctx ends.
func (p *Pace) Wait(ctx context.Context) {
	now := time.Now()
	ahead := max(0, p.due.Sub(now)) + paceEvery
	p.due = now.Add(ahead)
	if wait := ahead - paceBurst*paceEvery; wait > 0 {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}
