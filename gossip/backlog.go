package gossip

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	pingEvery    = 250 * time.Millisecond
	maxPings     = 256 // nodes pinged per round
	catchUpWidth = 16  // concurrent exchanges with nodes that have responded
	blindWidth   = 4   // concurrent exchanges with nodes that have not
)

// backlog tracks the nodes that have missed updates, until an exchange brings them up to date. It
// lets both sides of a partition converge as soon as packets pass again. A connection attempt to an
// unreachable node would hang, whereas a lost packet costs nothing, so these nodes are pinged and
// the exchange follows their response.
type backlog struct {
	nodes    *directory
	exchange func(context.Context, overlay.NodeID) error // brings a node up to date
	ping     func([]overlay.NodeID)
	reached  wake.Signal // signaled when a lagging node responds

	mu      sync.Mutex
	behind  map[overlay.NodeID]bool // lagging nodes; true once they have responded
	syncing map[overlay.NodeID]bool // exchange in progress after a response
	trying  map[overlay.NodeID]bool // exchange in progress without a response
}

func newBacklog(nodes *directory) *backlog {
	return &backlog{
		nodes:   nodes,
		reached: wake.New(),
		behind:  map[overlay.NodeID]bool{},
		syncing: map[overlay.NodeID]bool{},
		trying:  map[overlay.NodeID]bool{},
	}
}

// add records that a node has missed an update.
func (b *backlog) add(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, there := b.behind[id]; !there && !b.nodes.isRemoved(id) {
		b.behind[id] = false
	}
}

// addReachable records that a node is reachable and may have missed an update.
func (b *backlog) addReachable(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.nodes.isRemoved(id) {
		b.behind[id] = true
		b.reached.Send()
	}
}

// markAnswered records that a node has responded, so that it can be caught up if it is lagging.
func (b *backlog) markAnswered(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, lacks := b.behind[id]; lacks {
		b.behind[id] = true
		b.reached.Send()
	}
}

// forget drops a node that was removed from the cluster.
func (b *backlog) forget(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.behind, id)
}

// each calls f for each lagging node.
func (b *backlog) each(f func(overlay.NodeID)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id := range b.behind {
		f(id)
	}
}

// run catches up lagging nodes until ctx is done.
func (b *backlog) run(ctx context.Context) {
	var sure, blind errgroup.Group
	sure.SetLimit(catchUpWidth)
	blind.SetLimit(blindWidth)
	defer func() { _, _ = sure.Wait(), blind.Wait() }()
	tick := time.NewTicker(pingEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.reached:
			b.exchangeWithReachable(ctx, &sure)
		case <-tick.C:
			b.ping(b.silent())
			b.exchangeWithSilent(ctx, &blind)
		}
	}
}

// exchangeWithReachable starts exchanges with the nodes that have responded, up to the group's
// limit.
func (b *backlog) exchangeWithReachable(ctx context.Context, room *errgroup.Group) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, answered := range b.behind {
		if answered && !b.syncing[id] &&
			room.TryGo(func() error { b.catchUp(ctx, id); return nil }) {
			b.syncing[id] = true
			delete(b.behind, id) // updates missed from now on add it again
		}
	}
}

func (b *backlog) catchUp(ctx context.Context, id overlay.NodeID) {
	err := b.exchange(ctx, id)
	if err != nil {
		b.add(id)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.syncing, id)
	b.reached.Send() // a slot is free for the next node
}

// silent returns the lagging nodes that have not responded and whose address is known.
func (b *backlog) silent() (ids []overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, answered := range b.behind {
		if !answered && len(ids) < maxPings && b.nodes.gossipAddress(id).IsValid() {
			ids = append(ids, id)
		}
	}
	return ids
}

// exchangeWithSilent starts exchanges with nodes that do not respond to pings, since they may not
// know this node's address.
func (b *backlog) exchangeWithSilent(ctx context.Context, room *errgroup.Group) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, answered := range b.behind {
		if !answered && !b.trying[id] && room.TryGo(func() error { b.try(ctx, id); return nil }) {
			b.trying[id] = true
		}
	}
}

func (b *backlog) try(ctx context.Context, id overlay.NodeID) {
	err := b.exchange(ctx, id)
	b.mu.Lock()
	delete(b.trying, id)
	b.mu.Unlock()
	if err == nil {
		b.markAnswered(id)
	}
}
