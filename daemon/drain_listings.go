//go:build linux

package daemon

import (
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A drain is polled several times a second, and each poll lists connections. That takes as long as the host
// has connections, so a costly listing answers the following polls too.
const (
	costlyListing = 3 * time.Millisecond // of CPU time
	reusePerCost  = 200
	maxReuse      = 5 * time.Second
)

// drainListings holds the recent listings of drains. It is safe for concurrent use.
type drainListings[T interface{ isEmpty() bool }] struct{ recent sync.Map }

// get returns the listing of a subject, or a recent one. settled says that only connections hold up the
// drain. From then on, earlier listings and empty ones are not reused, so that no drain ends on old news.
func (l *drainListings[T]) get(subject string, settled bool, list func() (T, error)) (T, error) {
	type key struct {
		subject string
		settled bool
	}
	k := key{subject, settled}
	if listing, ok := l.recent.Load(k); ok {
		return listing.(T), nil
	}

	runtime.LockOSThread()
	began := threadCPUTime()
	listing, err := list()
	cost := threadCPUTime() - began
	runtime.UnlockOSThread()

	if endsDrain := settled && listing.isEmpty(); err == nil && cost >= costlyListing && !endsDrain {
		l.recent.Store(k, listing)
		time.AfterFunc(min(reusePerCost*cost, maxReuse), func() { l.recent.Delete(k) })
	}
	return listing, err
}

func threadCPUTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t) // cannot fail for this clock
	return time.Duration(t.Nano())
}
