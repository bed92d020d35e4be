// Package wake provides a coalescing wake-up signal and a rate limiter for event loops.
package wake

// Signal wakes the goroutine that receives from it. Any number of sends while that goroutine is
// busy wake it once more.
type Signal chan struct{}

// New returns a Signal with no pending wake-up.
func New() Signal { return make(Signal, 1) }

// Send wakes the receiver. It never blocks and is safe for concurrent use.
func (s Signal) Send() {
	select {
	case s <- struct{}{}:
	default:
	}
}
