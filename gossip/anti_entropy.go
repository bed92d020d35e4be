package gossip

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// exchangeInterval is the mean time between rounds of anti-entropy.
const exchangeInterval = 10 * time.Second

// recompareDelay is how long anti-entropy waits for pushes to arrive before it compares again.
const recompareDelay = time.Second

// runAntiEntropy runs periodic anti-entropy exchanges with one peer per network, unless their
// checksums match.
func (n *Node) runAntiEntropy(ctx context.Context) {
	for {
		pause := time.NewTimer(exchangeInterval/2 + rand.N(exchangeInterval))
		select {
		case <-ctx.Done():
			pause.Stop()
			return
		case <-pause.C:
		}

		for _, id := range n.pickPartners() {
			if n.agreesWith(ctx, id) {
				continue
			}

			// The timeout keeps a peer with a large backlog from delaying the others.
			attempt, cancel := context.WithTimeout(ctx, exchangeTimeout)
			err := n.exchange(attempt, id, exchangeDialTimeout)
			cancel()
			if err != nil && ctx.Err() == nil {
				n.count("exchanges failed")
				n.Log.Debug("periodic exchange failed; will retry", "node", id, "err", err)
			}
		}
	}
}

// agreesWith reports whether a peer's checksum of all records matches this node's. A push may
// be under way, so a mismatch counts only if it is still there a moment later.
func (n *Node) agreesWith(ctx context.Context, id overlay.NodeID) bool {
	same, err := n.compare(ctx, id, scopeAll, nil)
	if same || err != nil {
		return same
	}

	select {
	case <-ctx.Done():
		return false
	case <-time.After(recompareDelay):
	}
	same, _ = n.compare(ctx, id, scopeAll, nil)
	return same
}

// pickPartners chooses a live node from the whole cluster, and one from each of the record sources.
// One node may stand for several of them.
func (n *Node) pickPartners() []overlay.NodeID {
	chosen := map[overlay.NodeID]bool{}
	overlapsChosen := func(ids map[overlay.NodeID]bool) bool {
		for id := range chosen {
			if ids[id] {
				return true
			}
		}
		return false
	}

	for _, ids := range slices.Insert(n.records.sources(), 0, n.directory.others()) {
		if overlapsChosen(ids) {
			continue
		}
		for id := range ids { // map order is random enough
			if id != n.Self && !n.liveness.isSuspended(id) {
				chosen[id] = true
				break
			}
		}
	}
	return slices.Collect(maps.Keys(chosen))
}
