package gossip

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// announcements holds the node records that memberlist has announced but that have not arrived. The
// announcement can overtake the push. If every node then fetched the record,
// its owner would have to serve a TLS handshake and an exchange for each of them.
type announcements struct {
	mu      sync.Mutex
	numbers map[overlay.NodeID]uint64 // the highest announced number
}

// add notes an announcement and reports whether it is the first one pending for the node.
func (a *announcements) add(id overlay.NodeID, number uint64) (first bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.numbers == nil {
		a.numbers = map[overlay.NodeID]uint64{}
	}
	earlier, pending := a.numbers[id]
	a.numbers[id] = max(earlier, number)
	return !pending
}

// take removes a node's announcement and returns its number.
func (a *announcements) take(id overlay.NodeID) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	number := a.numbers[id]
	delete(a.numbers, id)
	return number
}

// awaitRecord catches up with a node after a grace period, unless that has become unnecessary.
func (n *Node) awaitRecord(id overlay.NodeID, number uint64) {
	if !n.announced.add(id, number) {
		return
	}

	n.life.begin(func() {
		shortest := n.paced(recordPace)
		grace := shortest + rand.N(shortest+1) + 4*n.backlog.retryAfter(0)
		select {
		case <-n.life.Done():
			return
		case <-time.After(grace):
		}

		announced := n.announced.take(id)
		if n.lacksRecord(id, announced) || n.neverCaughtUp(id) {
			n.backlog.addReachable(id)
		}
	})
}

// earlyAudience returns the nodes that get this node's first record before it has theirs. That is
// all of them, because fetching and verifying their records can take a while.
func (n *Node) earlyAudience() map[overlay.NodeID]bool {
	audience := map[overlay.NodeID]bool{}
	for id, node := range n.initialNodes {
		if id != n.Self && node.Gossip.IsValid() {
			audience[id] = true
		}
	}
	return audience
}

// lacksRecord reports whether this node has no record of a node with at least the given number.
func (n *Node) lacksRecord(id overlay.NodeID, number uint64) bool {
	record, ok := n.Record(id)
	return !ok || record.Number < number
}

// neverCaughtUp reports whether a node was in the cluster when this one started, and the two have
// not compared their records since.
func (n *Node) neverCaughtUp(id overlay.NodeID) bool {
	_, initial := n.initialNodes[id]
	return initial && !n.backlog.isCurrent(id, 0)
}
