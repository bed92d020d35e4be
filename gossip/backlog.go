package gossip

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	pingInterval      = 250 * time.Millisecond
	pingsPerRound     = 16
	recentPings       = 4  // of which go to the most recently lost nodes; the other nodes take turns
	maxCatchUps       = 16 // concurrent exchanges with nodes that have responded
	maxBlindExchanges = 4  // concurrent exchanges with nodes that have not
)

// backlog tracks the nodes that have missed updates, until an exchange brings them up to date. It
// lets both sides of a partition converge as soon as packets pass again. A connection attempt to an
// unreachable node would hang, whereas a lost packet costs nothing, so these nodes are pinged and
// the exchange follows their response.
type backlog struct {
	nodes    *directory
	exchange func(context.Context, overlay.NodeID) error // brings a node up to date
	compare  func(context.Context, overlay.NodeID) error // the same, unless its checksum matches
	ping     func([]overlay.NodeID)
	changed  wake.Signal // signaled when a node falls behind, responds or has caught up

	congestion congestion

	mu                sync.Mutex
	clock             uint64 // logical time; see now
	behind            map[overlay.NodeID]*lag
	current           map[overlay.NodeID]uint64 // when each node was last known to be up to date
	syncing           map[overlay.NodeID]bool   // exchange in progress after a response
	syncingBlindly    map[overlay.NodeID]bool   // exchange in progress without a response
	newlyAnswered     int                       // lagging nodes that have responded since the last round
	nextBlindExchange time.Time                 // earliest exchange without a response
}

// lag is the state of a node that has missed updates. Its times are logical.
type lag struct {
	firstMissed, lastMissed uint64
	lastPinged              uint64
	answered                bool
}

func newBacklog(nodes *directory) *backlog {
	return &backlog{
		nodes:          nodes,
		changed:        wake.New(),
		behind:         map[overlay.NodeID]*lag{},
		current:        map[overlay.NodeID]uint64{},
		syncing:        map[overlay.NodeID]bool{},
		syncingBlindly: map[overlay.NodeID]bool{},
	}
}

// now returns a logical time that is later than all earlier ones.
func (b *backlog) now() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clock++
	return b.clock
}

// add records that a node has missed an update.
func (b *backlog) add(id overlay.NodeID) { b.markBehind(id, false) }

// addReachable records that a node is reachable and may have missed an update.
func (b *backlog) addReachable(id overlay.NodeID) { b.markBehind(id, true) }

func (b *backlog) markBehind(id overlay.NodeID, reachable bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.nodes.isRemoved(id) {
		return
	}

	b.clock++
	l := b.behind[id]
	if l == nil || reachable {
		b.changed.Send()
	}
	if l == nil {
		l = &lag{firstMissed: b.clock}
		b.behind[id] = l
	}
	l.lastMissed = b.clock
	l.answered = l.answered || reachable
}

// markAnswered records that a node has responded, so that it can be caught up if it is lagging.
func (b *backlog) markAnswered(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if l := b.behind[id]; l != nil && !l.answered {
		l.answered = true
		b.newlyAnswered++
		b.changed.Send()
	}
}

// isUnresponsive reports whether a node has missed an update and has not responded since.
func (b *backlog) isUnresponsive(id overlay.NodeID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	l := b.behind[id]
	return l != nil && !l.answered
}

// markCurrent records that this node and a peer have all of each other's updates from before the
// given time.
func (b *backlog) markCurrent(id overlay.NodeID, at uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.current[id] = max(b.current[id], at)
	if l := b.behind[id]; l != nil && l.lastMissed < at {
		delete(b.behind, id)
	}
}

// isCurrent reports whether a node has been marked current for a time after since.
func (b *backlog) isCurrent(id overlay.NodeID, since uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.current[id] > since
}

// forget drops a node that was removed from the cluster.
func (b *backlog) forget(id overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.behind, id)
	delete(b.current, id)
}

// each calls f for each lagging node.
func (b *backlog) each(f func(overlay.NodeID)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id := range b.behind {
		f(id)
	}
}

func (b *backlog) isEmpty() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.behind) == 0
}

// run catches up lagging nodes until ctx is done.
func (b *backlog) run(ctx context.Context) {
	var reachable, blind errgroup.Group
	reachable.SetLimit(maxCatchUps)
	blind.SetLimit(maxBlindExchanges)
	defer func() {
		_ = reachable.Wait() // the exchanges return no errors
		_ = blind.Wait()
	}()

	var round <-chan time.Time // nil while no node is lagging
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.changed:
		case <-round:
			round = nil
			b.ping(b.nextPings())
			b.exchangeBlindly(ctx, &blind)
		}

		b.exchangeWithReachable(ctx, &reachable)
		if round == nil && !b.isEmpty() {
			round = time.After(b.retryAfter(pingInterval))
		}
	}
}

// retryAfter returns how long to wait for a response before sending a packet again. That is d,
// unless peers are slow to respond.
func (b *backlog) retryAfter(d time.Duration) time.Duration {
	return max(d, min(b.congestion.stretch(0), b.nodes.paced(retryPace)))
}

// exchangeWithReachable starts exchanges with the nodes that have responded, up to maxCatchUps.
func (b *backlog) exchangeWithReachable(ctx context.Context, group *errgroup.Group) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for id, l := range b.behind {
		if !l.answered || b.syncing[id] {
			continue
		}
		if tryGo(group, func() { b.catchUp(ctx, id) }) {
			b.syncing[id] = true
			delete(b.behind, id) // updates missed from now on add it again
		}
	}
}

// tryGo runs work in the group unless the group is at its limit, and reports whether it did.
func tryGo(group *errgroup.Group, work func()) bool {
	return group.TryGo(func() error {
		work()
		return nil
	})
}

// catchUp brings a node up to date, or returns it to the backlog.
func (b *backlog) catchUp(ctx context.Context, id overlay.NodeID) {
	if b.compare(ctx, id) != nil {
		b.add(id)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.syncing, id)
	b.changed.Send() // a slot is free for the next node
}

// nextPings returns the nodes to ping in this round, among those that have not responded and whose
// address is known. If there are many, it returns only a few. Each response adds two to the next
// round, so that a partition still heals within a few rounds.
func (b *backlog) nextPings() (ids []overlay.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for id, l := range b.behind {
		if !l.answered && b.nodes.gossipAddress(id).IsValid() {
			ids = append(ids, id)
		}
	}

	// Put the most recently lost nodes first, and then those that have waited longest for a ping.
	if len(ids) > pingsPerRound {
		slices.SortFunc(ids, func(x, y overlay.NodeID) int {
			return cmp.Compare(b.behind[y].firstMissed, b.behind[x].firstMissed)
		})
		slices.SortFunc(ids[recentPings:], func(x, y overlay.NodeID) int {
			return cmp.Compare(b.behind[x].lastPinged, b.behind[y].lastPinged)
		})
		ids = ids[:min(len(ids), pingsPerRound+2*b.newlyAnswered)]
	}

	b.clock++
	for _, id := range ids {
		b.behind[id].lastPinged = b.clock
	}
	b.newlyAnswered = 0
	return ids
}

// exchangeBlindly starts exchanges with nodes that do not respond to pings, since they may not
// know this node's address. They may also be overloaded, so it pauses after each.
func (b *backlog) exchangeBlindly(ctx context.Context, group *errgroup.Group) {
	interval := b.nodes.paced(blindPace)
	b.mu.Lock()
	defer b.mu.Unlock()

	for id, l := range b.behind {
		if time.Now().Before(b.nextBlindExchange) {
			return
		}
		if l.answered || b.syncingBlindly[id] {
			continue
		}
		if tryGo(group, func() { b.blindExchange(ctx, id) }) {
			b.syncingBlindly[id] = true
			pause := 8*b.retryAfter(0) + interval/2 + rand.N(interval+1)
			b.nextBlindExchange = time.Now().Add(pause)
		}
	}
}

// blindExchange runs an exchange with a node that has not responded to pings.
func (b *backlog) blindExchange(ctx context.Context, id overlay.NodeID) {
	err := b.exchange(ctx, id)

	b.mu.Lock()
	delete(b.syncingBlindly, id)
	if err == nil {
		b.nextBlindExchange = time.Time{} // the others may also be reachable only over TCP
	}
	b.mu.Unlock()

	if err == nil {
		b.markAnswered(id)
	}
}
