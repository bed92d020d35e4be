//go:build linux

package doctor

import (
	"context"
	"errors"
	"runtime"
	"time"
)

// timeoutTick is the unit in which a probe's timeout is counted. A longer stall counts as one tick.
const timeoutTick = 10 * time.Millisecond

// withProbeTimeout is like context.WithTimeout, but does not count the time in which this process is
// stalled. A daemon that is starved of CPU neither sends its probes nor reads their replies, which
// would look like a firewall that drops them.
func withProbeTimeout(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	// A goroutine that a timer wakes skips the run queue. Gosched makes it wait there, as the probes do.
	return withRunningTimeout(parent, timeout, runtime.Gosched)
}

// withRunningTimeout implements withProbeTimeout. awaitCPU blocks while the process is stalled.
func withRunningTimeout(
	parent context.Context, timeout time.Duration, awaitCPU func(),
) (context.Context, context.CancelFunc) {
	limit := timeout
	if deadline, ok := parent.Deadline(); ok {
		// Stalls may use half of the spare time. The later checks and the response need the rest.
		limit += max(0, time.Until(deadline)-timeout) / 2
	}
	limited, cancel := context.WithTimeout(parent, limit)
	ctx, expire := context.WithCancelCause(limited)

	go func() {
		defer expire(context.DeadlineExceeded)
		ticker := time.NewTicker(timeoutTick) // it drops the ticks that a stalled receiver misses
		defer ticker.Stop()
		for left := timeout; left > 0; left -= timeoutTick {
			select {
			case <-ticker.C:
				awaitCPU()
			case <-ctx.Done():
				return
			}
		}
	}()
	return expiringContext{ctx}, cancel
}

// expiringContext reports a cancellation whose cause is context.DeadlineExceeded as that error, so that
// the probes fail with a timeout.
type expiringContext struct{ context.Context }

func (c expiringContext) Err() error {
	err := c.Context.Err()
	if err != nil && errors.Is(context.Cause(c.Context), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}

// Value hides the embedded context from derived contexts, which would copy its error instead of calling Err.
func (c expiringContext) Value(key any) any { return context.WithoutCancel(c.Context).Value(key) }
