package wake

import (
	"context"
	"time"
)

const (
	paceBurst    = 32                    // iterations allowed without delay
	paceInterval = 20 * time.Millisecond // interval between iterations after a burst
)

// Pace rate-limits a loop that is woken constantly, so that each iteration handles a batch of
// changes. A loop that is woken occasionally never waits. The zero value is ready to use. It is not
// safe for concurrent use.
type Pace struct {
	due time.Time // when the iterations so far would end at one per paceInterval
}

// Wait blocks until the next iteration may start, for at most 20 ms, or until ctx is canceled.
func (p *Pace) Wait(ctx context.Context) {
	now := time.Now()
	ahead := max(0, p.due.Sub(now)) + paceInterval
	p.due = now.Add(ahead)
	if wait := ahead - paceBurst*paceInterval; wait > 0 {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}
