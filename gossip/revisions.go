package gossip

import (
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
)

const (
	// maxPendingAcks is the maximum number of acknowledgements that wait for this node's kernel.
	maxPendingAcks = 4096

	// A node that takes longer than slowApply to apply changes twice in a row is overloaded. It then
	// collects further changes for backoffFactor times the excess, so that one pass handles many.
	slowApply     = 25 * time.Millisecond
	backoffFactor = 16
)

// revisions counts changes to the gossip state, and delays acknowledgements until the kernel has
// applied them.
type revisions struct {
	changed wake.Signal
	// interval returns the minimum time between signals while no acknowledgement is waiting. It is
	// also the longest backoff.
	interval func() time.Duration

	mu      sync.Mutex
	newest  uint64
	applied uint64       // the revision that the kernel has
	acks    []pendingAck // acknowledgements waiting for the kernel

	signaled      uint64 // the revision of the last signal
	signaledAt    time.Time
	measured      uint64 // the oldest signaled revision that is not applied yet, or 0
	measuredSince time.Time
	lastApplyTime time.Duration // of the last measured signal
	backoffUntil  time.Time     // no signal is sent before this
	delayed       *time.Timer   // sends the next signal; nil if none is due
	delayedUntil  time.Time     // when delayed fires
}

// pendingAck is an acknowledgement to send once the kernel has applied the revision.
type pendingAck struct {
	revision uint64
	send     func()
}

func newRevisions() *revisions {
	return &revisions{changed: wake.New(), interval: func() time.Duration { return 0 }}
}

// Changed signals that the result of Claims, Nodes or Suspended has changed since the channel was
// last read.
func (r *revisions) Changed() <-chan struct{} { return r.changed }

// Revision returns the revision of the current results of Claims, Nodes and Suspended.
func (r *revisions) Revision() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newest
}

// Applied reports that this node's kernel is up to date with a revision, which releases the pending
// acknowledgements. A sender that has all acknowledgements therefore knows that traffic can flow.
func (r *revisions) Applied(revision uint64) {
	maxBackoff := r.interval()
	r.mu.Lock()
	r.applied = max(r.applied, revision)
	if r.measured != 0 && r.measured <= r.applied {
		took := time.Since(r.measuredSince)
		excess := min(took, r.lastApplyTime) - slowApply
		r.backoffUntil = time.Now().Add(min(backoffFactor*excess, maxBackoff))
		r.measured = 0
		r.lastApplyTime = took
	}

	var ready []func()
	r.acks = slices.DeleteFunc(r.acks, func(ack pendingAck) bool {
		if ack.revision > r.applied {
			return false
		}
		ready = append(ready, ack.send)
		return true
	})
	r.mu.Unlock()

	for _, send := range ready {
		send()
	}
}

// whenApplied calls send once the kernel has applied the current revision.
func (r *revisions) whenApplied(send func()) {
	r.mu.Lock()
	if r.applied >= r.newest {
		r.mu.Unlock()
		send()
		return
	}
	defer r.mu.Unlock()

	if len(r.acks) < maxPendingAcks { // otherwise the sender retries
		r.acks = append(r.acks, pendingAck{revision: r.newest, send: send})
	}
	r.signalAt(time.Now())
}

// markChanged increments the revision and signals the change. The caller must still hold the lock
// under which it made the change. Otherwise a duplicate push could find nothing new and be
// acknowledged before the kernel has it.
func (r *revisions) markChanged() {
	interval := r.interval()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.newest++
	r.signalAt(r.signaledAt.Add(interval))
}

// Postpone reports whether this node is backing off because it is overloaded. If so, Changed is
// signaled when that ends, and the caller may leave its own changes until then.
func (r *revisions) Postpone() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !time.Now().Before(r.backoffUntil) {
		return false
	}

	r.newest++
	r.signalAt(r.backoffUntil)
	return true
}

// signalAt signals the changes so far at the given time or when the backoff ends, whichever is
// later, unless an earlier signal is due. The caller must hold mu.
func (r *revisions) signalAt(at time.Time) {
	if at.Before(r.backoffUntil) {
		at = r.backoffUntil
	}
	earlierIsDue := r.delayed != nil && !r.delayedUntil.After(at)
	if r.signaled == r.newest || earlierIsDue {
		return
	}

	if r.delayed != nil {
		r.delayed.Stop()
		r.delayed = nil
	}
	if at.After(time.Now()) {
		r.delaySignal(at)
		return
	}

	r.signaled, r.signaledAt = r.newest, time.Now()
	if r.measured == 0 && r.applied < r.newest {
		r.measured, r.measuredSince = r.newest, r.signaledAt
	}
	r.changed.Send()
}

// delaySignal starts the timer for the next signal. The caller must hold mu.
func (r *revisions) delaySignal(until time.Time) {
	var timer *time.Timer
	timer = time.AfterFunc(time.Until(until), func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.delayed == timer { // otherwise it was replaced as it fired
			r.delayed = nil
			r.signalAt(time.Now())
		}
	})
	r.delayed, r.delayedUntil = timer, until
}
