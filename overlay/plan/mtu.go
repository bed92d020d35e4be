package plan

import (
	"cmp"
	"time"
)

// growTime is how long all participants must support a larger MTU before it is used. Otherwise a
// node that has not seen the change would be sent frames that are too large for it.
const growTime = time.Minute

// MTUTracker tracks a network's effective MTU. It decreases immediately, but increases only after
// growTime.
type MTUTracker struct {
	now   int // in use; 0 initially
	next  int // pending increase, or 0
	since time.Time
}

// Update takes the largest MTU that all participants support, and returns the MTU to use.
func (h *MTUTracker) Update(least int, at time.Time) int {
	switch {
	case h.now == 0 || least <= h.now:
		*h = MTUTracker{now: least}
	case h.next == 0 || least < h.next:
		h.next, h.since = least, cmp.Or(h.since, at)
	case least > h.next:
		h.next, h.since = least, at
	}
	if h.next != 0 && at.Sub(h.since) >= growTime {
		*h = MTUTracker{now: h.next}
	}
	return h.now
}
