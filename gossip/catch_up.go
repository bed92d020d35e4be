package gossip

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// A peer that has not responded to a comparison after dialAfter is also dialed. That finds out at once
// that its daemon has stopped, and works if only UDP is blocked. If many peers are silent, they are more
// likely to be overloaded, so the dials have a budget.
const (
	dialAfter  = compareRetry + 50*time.Millisecond
	dialBurst  = 8
	dialRefill = time.Second
)

// catchUps holds the catch-ups in progress, at most one for each peer. The zero value is ready to
// use.
type catchUps struct {
	mu      sync.Mutex
	running map[overlay.NodeID]*catchUpResult
}

type catchUpResult struct {
	done chan struct{}
	err  error // valid once done is closed
}

// join returns the catch-up in progress for a peer. If there is none, it reports true, and the
// caller must run one and call finish.
func (c *catchUps) join(id overlay.NodeID) (result *catchUpResult, isNew bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if running := c.running[id]; running != nil {
		return running, false
	}

	if c.running == nil {
		c.running = map[overlay.NodeID]*catchUpResult{}
	}
	c.running[id] = &catchUpResult{done: make(chan struct{})}
	return c.running[id], true
}

func (c *catchUps) finish(id overlay.NodeID, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	result := c.running[id]
	delete(c.running, id)
	result.err = err
	close(result.done)
}

// catchUp ensures that this node and a peer have each other's own records from before the given
// backlog time. Concurrent callers share the work, and it outlives their deadlines. On an overloaded
// host, work that is canceled and started again would never finish.
func (n *Node) catchUp(ctx context.Context, id overlay.NodeID, since uint64, leases []part) error {
	for !n.backlog.isCurrent(id, since) {
		if err := ctx.Err(); err != nil {
			return overlay.Errorf(overlay.Unavailable,
				"timed out exchanging records with node %s: %w", id.Short(), err)
		}

		result, isNew := n.catchUps.join(id)
		if isNew {
			started := n.life.begin(func() { n.catchUps.finish(id, n.compareAndRepair(id, leases)) })
			if !started {
				n.catchUps.finish(id, n.life.Err())
			}
		}

		// A catch-up that another caller started may be too old, so check again after it.
		select {
		case <-result.done:
			if isNew {
				return result.err
			}
		case <-ctx.Done():
		}
	}
	return nil
}

// compareAndRepair runs an exchange with a peer, unless their checksums match.
func (n *Node) compareAndRepair(id overlay.NodeID, leases []part) error {
	if current, err := n.compareOrDial(id, leases); current || err != nil {
		return err
	}

	waited, err := n.acquireRepairSlot()
	if err != nil {
		return err
	}
	release := sync.OnceFunc(func() { <-n.repairs })
	defer release()

	if waited { // the exchanges that ran in the meantime may have relayed the peer's records
		if same, err := n.markCurrentIfSame(n.life, id, leases); same || err != nil {
			return err
		}
	}

	stalled := time.AfterFunc(repairSlotTimeout+n.backlog.retryAfter(0), release)
	defer stalled.Stop()
	return n.exchange(n.life, id, handshakeTimeout)
}

// compareOrDial compares checksums with a peer, and also starts an exchange if the peer is silent. It
// reports whether either has shown the peer to be current.
func (n *Node) compareOrDial(id overlay.NodeID, leases []part) (current bool, err error) {
	begun := n.backlog.now()
	comparing, stopComparing := context.WithCancel(n.life)
	defer stopComparing()

	exchange := func() { // it outlives the comparison, because it also measures a distant peer's round trip
		if err := n.exchange(n.life, id, handshakeTimeout); err == nil || errors.Is(err, syscall.ECONNREFUSED) {
			stopComparing()
		}
	}
	dial := time.AfterFunc(n.backlog.retryAfter(dialAfter)+n.trips.To(id), func() {
		if n.silentDials.take() {
			n.life.begin(exchange)
		}
	})
	defer dial.Stop()

	_, err = n.markCurrentIfSame(comparing, id, leases)
	if n.backlog.isCurrent(id, begun) {
		return true, nil
	}
	return false, err
}

// markCurrentIfSame compares checksums with a peer, and marks it current if they match.
func (n *Node) markCurrentIfSame(ctx context.Context, id overlay.NodeID, leases []part) (same bool, err error) {
	begun := n.backlog.now()
	same, err = n.compare(ctx, id, scopePair, leases)
	if same {
		n.liveness.markAnswered(id)
		n.backlog.markCurrent(id, begun)
	}
	return same, err
}

// acquireRepairSlot takes a slot in n.repairs, and reports whether it had to wait for one.
func (n *Node) acquireRepairSlot() (waited bool, err error) {
	select {
	case n.repairs <- struct{}{}:
		return false, nil
	default:
	}

	select {
	case n.repairs <- struct{}{}:
		return true, nil
	case <-n.life.Done():
		return false, n.life.Err()
	}
}
