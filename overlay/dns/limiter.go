package dns

import (
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

// These limits keep one workload from starving the others. DESIGN.md gives the reasons for the values.
const (
	queriesPerSecond = 21000 // per workload; below the gateway's nftables limit, so that a flood is logged
	burst            = 4400
	backlogCost      = 2  // tokens per query while the socket has a backlog
	backlogSlowdown  = 4  // divides the refill rate during a backlog
	modestUse        = 32 // slots of a quota that a workload may take from the reserve
)

var (
	forwardQuota = quota{workload: 2048, node: descriptorLimit() / 8}  // forwarded queries in flight
	streamQuota  = quota{workload: 1024, node: descriptorLimit() / 16} // TCP connections
)

// descriptorLimit returns how many files the process may open, up to the limit of the systemd unit.
func descriptorLimit() int {
	const unitLimit = 65536
	var l syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l) != nil {
		return unitLimit
	}
	return int(min(l.Cur, unitLimit))
}

// quota limits the slots, each of which needs a descriptor, of one workload and of all together.
type quota struct{ workload, node int }

// shared returns the slots that are not reserved for workloads that use few.
func (q quota) shared() int { return q.node * 3 / 4 }

// admits reports whether a workload gets another slot, given those that are in use.
func (q quota) admits(own, total int) bool {
	if own < modestUse {
		return total < q.node
	}
	return own < q.workload && total < q.shared()
}

// limiter enforces the limits for each workload, which is identified by its namespace.
type limiter struct {
	mu     sync.Mutex
	byNS   map[datapath.NS]*usage
	totals *Counts // shared by all servers of the node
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
	cost, rate := 1.0, float64(queriesPerSecond)
	if backlogged && l.othersActive(u, now) {
		cost, rate = backlogCost, rate/backlogSlowdown
	}

	u.tokens = min(burst, u.tokens+now.Sub(u.refilled).Seconds()*rate)
	u.refilled = now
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
	return l.acquire(ns, now, forwardQuota, &l.totals.forwards, func(u *usage) *int { return &u.forwards })
}

// acquireStream reserves a slot for a TCP connection, until release is called.
func (l *limiter) acquireStream(ns datapath.NS, now time.Time) (release func(), ok bool) {
	return l.acquire(ns, now, streamQuota, &l.totals.streams, func(u *usage) *int { return &u.streams })
}

// acquire increments a workload's counter and the total one, unless either is at its limit.
func (l *limiter) acquire(
	ns datapath.NS, now time.Time, q quota, total *atomic.Int64, counter func(*usage) *int,
) (release func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	own := counter(l.usageOf(ns, now))
	if before := total.Add(1) - 1; !q.admits(*own, int(before)) {
		total.Add(-1)
		return nil, false
	}

	*own++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		*own--
		total.Add(-1)
	}, true
}
