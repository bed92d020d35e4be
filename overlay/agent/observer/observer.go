// Package observer follows the interfaces and default routes of a workload, and keeps its open
// connections working when its default route moves to another network.
package observer

import (
	"log/slog"
	"net/netip"
	"reflect"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay/observed"
)

const (
	// batchDelay lets one read cover the notifications of one change.
	batchDelay = 2 * time.Millisecond
	// After readBurst reads, a namespace that keeps changing is read once per readInterval.
	readBurst    = 32
	readInterval = 250 * time.Millisecond
	// settleTime is how long an address must lack a default route for that to count. An engine adds
	// the route after the address, and deletes one route before it adds the next.
	settleTime = time.Second
	// maxRetries is how often a failed read is repeated. Usually the namespace is gone.
	maxRetries = 5
)

// reading serializes the reads of all namespaces. Each would occupy a thread while it waits for the
// kernel's single rtnetlink lock.
var reading sync.Mutex

// Namespace is a workload's network namespace. Its methods are not called concurrently.
type Namespace interface {
	Read() (observed.Kernel, error)
	// Exit returns the interface and source address of traffic to a destination, or zero values.
	Exit(to netip.Addr) (link string, source netip.Addr)
	// Keep makes the open connections of a default route stay on it after it is replaced.
	Keep(observed.Hop) error
	// Release undoes Keep in one address family, except on the named interfaces.
	Release(ipv6 bool, except []string) error
	Close()
}

// Observer follows one namespace from its first read. It has no goroutine or timer while nothing
// changes, and is safe for concurrent use.
type Observer struct {
	changed func()
	log     *slog.Logger

	io       sync.Mutex // held while ns is used; guards the fields of this group
	ns       Namespace
	closed   bool
	failures int
	unrouted map[netip.Addr]time.Time // since when each address has had no default route
	defaults []observed.Hop           // the last default routes that each family had
	mayKeep  bool                     // connections may have been kept, also by an earlier daemon

	mu      sync.Mutex
	latest  observed.Kernel
	pending bool      // a read is scheduled
	due     time.Time // when the reads so far would end at one per readInterval
}

// New returns an observer of the namespace that watch returns. It calls changed when a notification
// has changed the result of Latest.
func New(watch func(notify func()) Namespace, changed func(), log *slog.Logger) *Observer {
	o := &Observer{changed: changed, log: log}
	o.ns = watch(o.Notify)
	return o
}

// Latest returns the result of the last read. It does not block.
func (o *Observer) Latest() observed.Kernel {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.latest
}

// Notify schedules a read. It does not block.
func (o *Observer) Notify() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.pending {
		return
	}

	o.pending = true
	ahead := max(0, time.Until(o.due)) + readInterval
	o.due = time.Now().Add(ahead)
	time.AfterFunc(max(batchDelay, ahead-readBurst*readInterval), func() {
		o.mu.Lock()
		o.pending = false
		o.mu.Unlock()

		if o.read(time.Now()) {
			o.changed()
		}
	})
}

// Refresh reads the namespace now. The first reading is not reported as a change.
func (o *Observer) Refresh() {
	wasKnown := o.Latest().Known
	if o.read(time.Now()) && wasKnown {
		o.changed()
	}
}

// Resume is like Refresh for a workload that was attached earlier, and whose routes have settled.
func (o *Observer) Resume() { o.read(time.Now().Add(-settleTime)) }

// read updates latest. A default route that is newly missing counts as lost at lostAt.
func (o *Observer) read(lostAt time.Time) (changed bool) {
	o.io.Lock()
	defer o.io.Unlock()
	if o.closed {
		return false
	}

	reading.Lock()
	k, err := o.ns.Read()
	reading.Unlock()
	if err != nil {
		o.log.Debug("failed to read a workload's routes", "err", err)
		if o.failures++; o.failures <= maxRetries {
			time.AfterFunc(readInterval<<o.failures, o.Notify)
		}
		return false
	}
	o.failures = 0

	previous := o.Latest()
	o.followDefaults(k)
	k.Replies = o.settled(previous.Replies, k.Replies, lostAt)

	o.mu.Lock()
	defer o.mu.Unlock()
	o.latest = k
	return !reflect.DeepEqual(previous, k)
}

type replies = map[netip.Addr][]observed.Hop

// settled returns current, but with the previous entries of addresses that have only just lost their
// default route.
func (o *Observer) settled(previous, current replies, lostAt time.Time) replies {
	out, unrouted := replies{}, map[netip.Addr]time.Time{}
	for ip, hops := range current {
		if len(hops) > 0 {
			out[ip] = hops
			continue
		}

		since, wasUnrouted := o.unrouted[ip]
		if !wasUnrouted {
			since = lostAt
			time.AfterFunc(settleTime, o.Notify)
		}
		unrouted[ip] = since

		if time.Since(since) >= settleTime {
			out[ip] = nil
		} else if old, known := previous[ip]; known {
			out[ip] = old
		}
	}
	o.unrouted = unrouted
	return out
}

// Exit looks up the route to one destination; see [Namespace].
func (o *Observer) Exit(to netip.Addr) (link string, source netip.Addr) {
	o.io.Lock()
	defer o.io.Unlock()
	return o.ns.Exit(to)
}

// Close stops the observer, and leaves the namespace as it is.
func (o *Observer) Close() {
	o.io.Lock()
	defer o.io.Unlock()
	o.closed = true
	o.ns.Close()
}
