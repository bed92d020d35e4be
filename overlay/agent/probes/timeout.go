package probes

import (
	"context"
	"time"
)

// timeoutSteps is the number of consecutive timers that make up a timeout.
const timeoutSteps = 8

// withRunningTimeout is like context.WithTimeout, but a pause of this process uses up at most one step. A
// daemon that is frozen or short of CPU time would otherwise blame its own delay on the workload.
func withRunningTimeout(parent context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	step := d / timeoutSteps
	first := time.AfterFunc(step, func() {
		for range timeoutSteps - 1 {
			sleep(ctx, step)
		}
		cancel()
	})

	return ctx, func() {
		first.Stop()
		cancel()
	}
}
