// Package wake has the signal by which one goroutine lets another look again, and the pace at
// which that one does.
package wake

// Signal says that there is something to look at. Whoever looks receives from it. However often it
// is sent while that one is at work, it looks once more.
type Signal chan struct{}

// New makes a signal that was not sent.
func New() Signal { return make(Signal, 1) }

// Send sends the signal. It never waits, and may be called by any goroutine.
func (s Signal) Send() {
	select {
	case s <- struct{}{}:
	default:
	}
}
