package gossip

import (
	"sync"
	"time"
)

// What every node does to one peer, that peer suffers once for each node. Such work therefore waits
// for a time that is proportional to the size of the cluster: a few nodes hardly wait at all, and a
// thousand run the same code. See docs/dev/decisions/0093-one-gossip-mode.md.
type pace struct{ perNode, longest time.Duration }

var (
	// batchPace is the interval between plans for changes that no sender is waiting for.
	batchPace = pace{2 * time.Millisecond, 2 * time.Second}
	// pingPace is how long a probe waits for a ping before it also opens a stream.
	pingPace = pace{5 * time.Millisecond, probeTimeout / 2}
	// recordPace is how long a node waits for the push of a record that memberlist has announced.
	recordPace = pace{50 * time.Millisecond, 5 * time.Second}
	// blindPace is the mean interval between exchanges with nodes that do not respond to pings.
	blindPace = pace{50 * time.Millisecond, 4 * time.Second}
	// retryPace limits how far slow responses stretch the interval between retries.
	retryPace = pace{50 * time.Millisecond, 2 * maxResponseTime}
)

// paced returns the time for the current size of the cluster.
func (d *directory) paced(p pace) time.Duration {
	return min(time.Duration(len(d.trust().Nodes))*p.perNode, p.longest)
}

// batchInterval returns the minimum time between signals of changes that no sender is waiting for.
func (d *directory) batchInterval() time.Duration { return d.paced(batchPace) }

// budget is a token bucket. It starts full.
type budget struct {
	burst  int
	refill time.Duration // for one token

	mu     sync.Mutex
	fullAt time.Time
}

// take takes a token, and reports false if there is none.
func (b *budget) take() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	debt := max(0, time.Until(b.fullAt)) + b.refill
	if debt > time.Duration(b.burst)*b.refill {
		return false
	}
	b.fullAt = time.Now().Add(debt)
	return true
}
