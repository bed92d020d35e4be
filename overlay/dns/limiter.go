package dns

import (
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

// These limits keep one workload from starving the others. Queries above a limit are dropped, not
// queued.
const (
	queriesPerSecond    = 22000 // per workload
	burst               = 2200
	backlogCost         = 8  // tokens per query while the socket has a backlog
	maxWorkloadForwards = 64 // forwarded queries in flight
	maxForwards         = 512
	maxWorkloadStreams  = 16 // TCP connections
	maxStreams          = 256
)

// limiter enforces the limits for each workload, which is identified by its namespace.
type limiter struct {
	mu       sync.Mutex
	byNS     map[datapath.NS]*usage
	forwards int
	streams  int
}

// usage is what one workload currently consumes.
type usage struct {
	tokens   float64
	refilled time.Time // when tokens was last updated
	forwards int
	streams  int
}

// usageOf returns a workload's usage, creating it if necessary. The caller holds mu.
func (l *limiter) usageOf(ns datapath.NS, now time.Time) *usage {
	if u := l.byNS[ns]; u != nil {
		return u
	}

	if l.byNS == nil {
		l.byNS = map[datapath.NS]*usage{}
	}
	l.prune(now)
	u := &usage{tokens: burst, refilled: now}
	l.byNS[ns] = u
	return u
}

// prune deletes idle workloads, whose usage is the same as that of a new one.
func (l *limiter) prune(now time.Time) {
	for ns, u := range l.byNS {
		if u.forwards == 0 && u.streams == 0 && now.Sub(u.refilled) > time.Second {
			delete(l.byNS, ns)
		}
	}
}

// allowQuery reports whether a workload may send another query. During a backlog, a query
// costs more unless no other workload is active, because even the allowed rate can use all the CPU
// time that the host has for DNS.
func (l *limiter) allowQuery(ns datapath.NS, now time.Time, backlogged bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	u := l.usageOf(ns, now)
	u.tokens = min(burst, u.tokens+now.Sub(u.refilled).Seconds()*queriesPerSecond)
	u.refilled = now

	cost := 1.0
	if backlogged && l.othersActive(u, now) {
		cost = backlogCost
	}
	if u.tokens < cost {
		return false
	}
	u.tokens -= cost
	return true
}

// othersActive reports whether another workload sent a query in the last second. The caller holds
// mu.
func (l *limiter) othersActive(self *usage, now time.Time) bool {
	for _, u := range l.byNS {
		if u != self && now.Sub(u.refilled) < time.Second {
			return true
		}
	}
	return false
}

// acquireForward reserves a slot for a forwarded query, until release is called.
func (l *limiter) acquireForward(ns datapath.NS, now time.Time) (release func(), ok bool) {
	counters := func(u *usage) (own, total *int) { return &u.forwards, &l.forwards }
	return l.acquire(ns, now, counters, maxWorkloadForwards, maxForwards)
}

// acquireStream reserves a slot for a TCP connection, until release is called.
func (l *limiter) acquireStream(ns datapath.NS, now time.Time) (release func(), ok bool) {
	counters := func(u *usage) (own, total *int) { return &u.streams, &l.streams }
	return l.acquire(ns, now, counters, maxWorkloadStreams, maxStreams)
}

// acquire increments a workload's counter and the total one, unless either is at its limit.
func (l *limiter) acquire(
	ns datapath.NS, now time.Time, counters func(*usage) (own, total *int), workloadLimit, totalLimit int,
) (release func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	own, total := counters(l.usageOf(ns, now))
	if *own >= workloadLimit || *total >= totalLimit {
		return nil, false
	}

	*own++
	*total++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		*own--
		*total--
	}, true
}
