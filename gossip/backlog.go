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
	maxPings     = 256 // nodes that are pinged in one round
	catchUpWidth = 16  // exchanges with nodes that have answered
	blindWidth   = 4   // exchanges with nodes that have not
)

// backlog is who lacks something, until an exchange has brought it: after a cut the two sides know
// of each other as soon as packets pass again. Where a stream would hang, a packet that is not
// answered costs nothing, so these nodes are pinged, and an exchange follows the answer.
type backlog struct {
	nodes    *directory
	exchange func(context.Context, overlay.NodeID) error // brings a node up
	ping     func([]overlay.NodeID)
	reached  wake.Signal // a node that lacks something has answered

	mu      sync.Mutex
	behind  map[overlay.NodeID]bool // true for those that have answered since
	meeting map[overlay.NodeID]bool // those that an exchange brings up
	trying  map[overlay.NodeID]bool // those that are tried without an answer
}

func newBacklog(nodes *directory) *backlog {
	return &backlog{
		nodes:   nodes,
		reached: wake.New(),
		behind:  map[overlay.NodeID]bool{},
		meeting: map[overlay.NodeID]bool{},
		trying:  map[overlay.NodeID]bool{},
	}
}

// add notes that a node lacks something.
func (b *backlog) add(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, there := b.behind[id]; !there && !b.nodes.isRemoved(id) {
		b.behind[id] = false
	}
}

// addReachable notes that a node can be reached, and may lack something.
func (b *backlog) addReachable(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.nodes.isRemoved(id) {
		b.behind[id] = true
		b.reached.Send()
	}
}

// markAnswered notes that a node has answered: if it lacks something, it can be brought up.
func (b *backlog) markAnswered(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, lacks := b.behind[id]; lacks {
		b.behind[id] = true
		b.reached.Send()
	}
}

// forget is for a node that was removed.
func (b *backlog) forget(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.behind, id)
}

// each calls f for each node that lacks something.
func (b *backlog) each(f func(overlay.NodeID)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id := range b.behind {
		f(id)
	}
}

// run exchanges with nodes that lack something until that is done or ctx ends.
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

// exchangeWithReachable starts exchanges with nodes that have answered, as many as
// there is room for.
func (b *backlog) exchangeWithReachable(ctx context.Context, room *errgroup.Group) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, answered := range b.behind {
		if answered && !b.meeting[id] &&
			room.TryGo(func() error { b.catchUp(ctx, id); return nil }) {
			b.meeting[id] = true
			delete(b.behind, id) // what it misses from here on counts anew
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
	delete(b.meeting, id)
	b.reached.Send() // there is room for another
}

// silent are nodes that lack something, have not answered and may be pinged: they have said
// where they are.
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

// exchangeWithSilent exchanges with nodes that don't answer: they may not know where this one is.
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
