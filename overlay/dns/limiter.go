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

type usage struct {
	tokens   float64
	at       time.Time // when tokens was last updated
	forwards int
	streams  int
}

// get returns a workload's usage, creating it if necessary. The caller holds mu.
func (b *limiter) get(ns datapath.NS, now time.Time) *usage {
	u := b.byNS[ns]
	if u == nil {
		if b.byNS == nil {
			b.byNS = map[datapath.NS]*usage{}
		}
		b.prune(now)
		u = &usage{tokens: burst, at: now}
		b.byNS[ns] = u
	}
	return u
}

// prune deletes idle workloads, whose usage is the same as that of a new one.
func (b *limiter) prune(now time.Time) {
	for ns, u := range b.byNS {
		if u.forwards == 0 && u.streams == 0 && now.Sub(u.at) > time.Second {
			delete(b.byNS, ns)
		}
	}
}

// allowQuery reports whether a workload may send another query. During a backlog (wait), a query
// costs more unless no other workload is active, because even the allowed rate can use all the CPU
// time that the host has for DNS.
func (b *limiter) allowQuery(ns datapath.NS, now time.Time, wait bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	u := b.get(ns, now)
	u.tokens = min(burst, u.tokens+now.Sub(u.at).Seconds()*queriesPerSecond)
	u.at = now
	price := 1.0
	if wait && b.othersActive(u, now) {
		price = backlogCost
	}
	if u.tokens < price {
		return false
	}
	u.tokens -= price
	return true
}

// othersActive reports whether another workload sent a query in the last second. The caller holds
// mu.
func (b *limiter) othersActive(than *usage, now time.Time) bool {
	for _, u := range b.byNS {
		if u != than && now.Sub(u.at) < time.Second {
			return true
		}
	}
	return false
}

// acquireForward reserves a slot for a forwarded query; done releases it.
func (b *limiter) acquireForward(ns datapath.NS, now time.Time) (done func(), ok bool) {
	return b.acquire(ns, now, func(u *usage) (*int, *int) { return &u.forwards, &b.forwards },
		maxWorkloadForwards, maxForwards)
}

// acquireStream reserves a slot for a TCP connection; done releases it.
func (b *limiter) acquireStream(ns datapath.NS, now time.Time) (done func(), ok bool) {
	return b.acquire(ns, now, func(u *usage) (*int, *int) { return &u.streams, &b.streams },
		maxWorkloadStreams, maxStreams)
}

func (b *limiter) acquire(
	ns datapath.NS, now time.Time, which func(*usage) (own, all *int), most, mostAll int,
) (done func(), ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	own, all := which(b.get(ns, now))
	if *own >= most || *all >= mostAll {
		return nil, false
	}
	*own++
	*all++
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		*own--
		*all--
	}, true
}
