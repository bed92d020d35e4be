package gossip

import (
	"slices"
	"sync"

	"github.com/heddle-net/heddle/internal/wake"
)

// maxOwed is how many acknowledgements wait for this node's kernel.
const maxOwed = 4096

// revisions count the changes of what a node knows, and keep acknowledgements back until its kernel
// has them.
type revisions struct {
	changed wake.Signal

	mu      sync.Mutex
	newest  uint64
	applied uint64       // the revision that the kernel has
	owed    []pendingAck // acknowledgements that wait for it
}

// pendingAck is an acknowledgement that is due when this node's kernel has what was pushed.
type pendingAck struct {
	revision uint64
	send     func()
}

func newRevisions() *revisions { return &revisions{changed: wake.New()} }

// Changed signals that claims, node records or what Suspended answers have changed since
// it was read last.
func (r *revisions) Changed() <-chan struct{} { return r.changed }

// Revision numbers what Claims, Nodes and Suspended answer at this moment.
func (r *revisions) Revision() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newest
}

// Applied says that this node's kernel has what stood at a revision. Pushes are acknowledged
// then: who has all acknowledgements knows that packets pass.
func (r *revisions) Applied(revision uint64) {
	r.mu.Lock()
	r.applied = max(r.applied, revision)
	var due []func()
	r.owed = slices.DeleteFunc(r.owed, func(o pendingAck) bool {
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

// whenApplied calls send once the kernel has all that is known now.
func (r *revisions) whenApplied(send func()) {
	r.mu.Lock()
	if r.applied < r.newest {
		if len(r.owed) < maxOwed {
			r.owed = append(r.owed, pendingAck{r.newest, send})
		} // else the sender tries again
		r.mu.Unlock()
		return
	}
	r.mu.Unlock()
	send()
}

// markChanged notes a change and signals it. Who changes something holds its lock meanwhile: else
// another could find nothing new in what the kernel lacks.
func (r *revisions) markChanged() {
	r.mu.Lock()
	r.newest++
	r.mu.Unlock()
	r.changed.Send()
}
