package gossip

import (
	"slices"
	"sync"

	"github.com/heddle-net/heddle/internal/wake"
)

// maxPendingAcks is the maximum number of acknowledgements that wait for this node's kernel.
const maxPendingAcks = 4096

// revisions counts changes to the gossip state, and delays acknowledgements until the kernel has
// applied them.
type revisions struct {
	changed wake.Signal

	mu      sync.Mutex
	newest  uint64
	applied uint64       // the revision that the kernel has
	acks    []pendingAck // acknowledgements waiting for the kernel
}

// pendingAck is an acknowledgement to send once the kernel has applied the revision.
type pendingAck struct {
	revision uint64
	send     func()
}

func newRevisions() *revisions { return &revisions{changed: wake.New()} }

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
	r.mu.Lock()
	r.applied = max(r.applied, revision)
	var due []func()
	r.acks = slices.DeleteFunc(r.acks, func(o pendingAck) bool {
		if o.revision > r.applied {
			return false
		}
		due = append(due, o.send)
		return true
	})
	r.mu.Unlock()
	for _, send := range due {
		send()
	}
}

// whenApplied calls send once the kernel has applied the current revision.
func (r *revisions) whenApplied(send func()) {
	r.mu.Lock()
	if r.applied < r.newest {
		if len(r.acks) < maxPendingAcks {
			r.acks = append(r.acks, pendingAck{r.newest, send})
		} // otherwise the sender retries
		r.mu.Unlock()
		return
	}
	r.mu.Unlock()
	send()
}

// markChanged increments the revision and signals the change. The caller must still hold the lock
// under which it made the change. Otherwise a duplicate push could find nothing new and be
// acknowledged before the kernel has it.
func (r *revisions) markChanged() {
	r.mu.Lock()
	r.newest++
	r.mu.Unlock()
	r.changed.Send()
}
