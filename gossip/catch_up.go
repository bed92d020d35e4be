package gossip

import (
	"context"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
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
	if same, err := n.markCurrentIfSame(id, leases); same || err != nil {
		return err
	}

	waited, err := n.acquireRepairSlot()
	if err != nil {
		return err
	}
	release := sync.OnceFunc(func() { <-n.repairs })
	defer release()

	if waited { // the exchanges that ran in the meantime may have relayed the peer's records
		if same, err := n.markCurrentIfSame(id, leases); same || err != nil {
			return err
		}
	}

	stalled := time.AfterFunc(repairSlotTimeout+n.backlog.congestion.stretch(0), release)
	defer stalled.Stop()
	return n.exchange(n.life, id, handshakeTimeout)
}

// markCurrentIfSame compares checksums with a peer, and marks it current if they match.
func (n *Node) markCurrentIfSame(id overlay.NodeID, leases []part) (same bool, err error) {
	begun := n.backlog.now()
	same, err = n.compare(n.life, id, scopePair, leases)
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
