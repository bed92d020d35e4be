package gossip

import (
	"context"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/route"
)

const (
	maxRouteChecks = 64 // peers probed concurrently

	// While a route is not settled, its checks repeat with exponential backoff.
	minRouteRetry = time.Second
	maxRouteRetry = 10 * time.Second // or a second for each watched peer, if that is longer
	routeRecheck  = 5 * time.Minute  // for a settled route that is not the assumed one

	nameInterval = 2 * time.Second // between lookups, while a peer with a name is not reached
)

// doubts are reasons to check a route.
type doubts uint8

const (
	noReply       doubts = 1 << iota // a ping or a connection failed
	noConnection                     // nothing, or another identity, responded to a connection attempt
	news                             // something shows that another route may work
	newsIfWatched                    // the same, but of no interest for an assumed route that works
)

// routeWatches runs a goroutine for each peer whose route is in doubt, or is not the assumed one.
type routeWatches struct {
	node    *Node
	started chan struct{} // closed once replies are read
	slots   chan struct{} // limits concurrent checks

	mu      sync.Mutex
	watches map[overlay.NodeID]*routeWatch
}

// routeWatch is the state of one peer's goroutine.
type routeWatch struct {
	pending doubts // guarded by routeWatches.mu

	routeCheck
}

func newRouteWatches(n *Node) *routeWatches {
	return &routeWatches{
		node:    n,
		started: make(chan struct{}),
		slots:   make(chan struct{}, maxRouteChecks),
		watches: map[overlay.NodeID]*routeWatch{},
	}
}

// doubt has a peer's route checked soon. It calls no other component.
func (ws *routeWatches) doubt(id overlay.NodeID, why doubts) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	w := ws.watches[id]
	if w == nil {
		if why == newsIfWatched || id == ws.node.Self {
			return
		}
		w = &routeWatch{routeCheck: routeCheck{node: ws.node, peer: id, woken: wake.New()}}
		ws.watches[id] = w
		ws.node.life.begin(func() { ws.watch(ws.node.life, w) })
	}

	if why == newsIfWatched {
		why = news
	}
	w.pending |= why
	w.woken.Send()
}

// watch checks a route until it is the assumed one again and no doubt remains.
func (ws *routeWatches) watch(ctx context.Context, w *routeWatch) {
	select {
	case <-ws.started:
	case <-ctx.Done():
		return
	}

	retry := minRouteRetry
	for {
		select {
		case ws.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		before := ws.node.pair(w.peer).Route
		result := w.run(ctx, ws.takeDoubts(w))
		<-ws.slots
		if result == confirmNow {
			continue
		}

		// Doubts can arrive at any rate, so they never shorten this pause.
		if !sleep(ctx, minRouteRetry) || result == assumed && ws.end(w) {
			return
		}

		changed := ws.node.pair(w.peer).Route != before
		if changed || result <= settled {
			retry = minRouteRetry
		}
		pause := retry - minRouteRetry
		if result == settled && !changed {
			pause = routeRecheck
		}
		retry = min(2*retry, ws.longestRetry())
		ws.await(ctx, w, pause, result)
	}
}

// await returns after a pause, or as soon as another check could have another result.
func (ws *routeWatches) await(ctx context.Context, w *routeWatch, pause time.Duration, last checkResult) {
	wakers := news
	if last != unanswered { // a peer that is down fails all the time
		wakers |= noReply | noConnection
	}

	due := time.NewTimer(pause)
	defer due.Stop()
	for !ws.hasDoubts(w, wakers) {
		var lookup <-chan time.Time
		if pair := ws.node.pair(w.peer); pair.HasNames() && w.best < route.ProvenControl {
			if !ws.node.resolve(ctx, pair).Equal(w.names) {
				return
			}
			lookup = time.After(nameInterval)
		}

		select {
		case <-w.woken:
			// Without this, a peer that is down would cause a lookup for each failed connection.
			if lookup != nil && !ws.hasDoubts(w, wakers) {
				sleep(ctx, nameInterval/2)
			}
		case <-lookup:
		case <-due.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (ws *routeWatches) takeDoubts(w *routeWatch) (why doubts) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	why, w.pending = w.pending, 0
	return why
}

func (ws *routeWatches) hasDoubts(w *routeWatch, kinds doubts) bool {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return w.pending&kinds != 0
}

// end forgets a watch unless it has new doubts, and reports whether it did.
func (ws *routeWatches) end(w *routeWatch) bool {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if w.pending == 0 {
		delete(ws.watches, w.peer)
	}
	return w.pending == 0
}

// longestRetry keeps a node at about one check a second, however many peers it has lost.
func (ws *routeWatches) longestRetry() time.Duration {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return max(maxRouteRetry, time.Duration(len(ws.watches))*time.Second)
}

// sleep reports false if ctx is done before d has passed.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
