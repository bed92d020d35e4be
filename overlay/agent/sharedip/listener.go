package sharedip

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	pollInterval = time.Second // between checks for networks to listen in
	// batchDelay batches announcements, as when a workload takes over several addresses.
	batchDelay = 20 * time.Millisecond
	// unresponsiveAfter is how long an owner may fail to answer before another workload's reply wins the
	// address. Each address is probed once a second.
	unresponsiveAfter = 3500 * time.Millisecond
	// renewalBurst limits the renewals of turns, which each publish a record. Each poll allows one more.
	renewalBurst = 5
)

// ListenPoints holds the interface and addresses to listen for in each network.
type ListenPoints map[overlay.NetworkID]datapath.ListenPoint

// Listener watches for announcements in each network in which local workloads are allowed
// additional addresses.
type Listener struct {
	// Points returns where to listen. An error stops the listener.
	Points func(context.Context) (ListenPoints, error)
	// Changed returns a channel that is closed when the result of Points may have changed.
	Changed func() <-chan struct{}
	// Listen reports address announcements until ctx is done. It first reports a zero value, after
	// which no announcement is missed.
	Listen func(ctx context.Context, at datapath.ListenPoint, report func(datapath.Announced)) error
	// Handle is called with each batch of announcements.
	Handle func(context.Context, overlay.NetworkID, Announcements)
	Log    *slog.Logger

	updates chan chan struct{} // requests an immediate update; the channel sent is closed when it is done
	ended   chan struct{}
}

// New initializes a listener. Call Run to start it.
func New(l Listener) *Listener {
	l.updates = make(chan chan struct{})
	l.ended = make(chan struct{})
	return &l
}

// watcher is the goroutine that listens in one network.
type watcher struct {
	point string // the formatted ListenPoint, for comparison
	stop  context.CancelFunc
	ready chan struct{} // closed once it is listening
}

// await waits until the watcher is listening, for at most pollInterval.
func (w watcher) await(ctx context.Context) {
	select {
	case <-w.ready:
	case <-time.After(pollInterval):
	case <-ctx.Done():
	}
}

// Update waits until the listener covers newly allowed addresses, so that no announcement is
// missed.
func (l *Listener) Update(ctx context.Context, addrs []netip.Addr) {
	if len(addrs) == 0 {
		return
	}

	done := make(chan struct{})
	select {
	case l.updates <- done:
	case <-l.ended:
		return
	case <-ctx.Done():
		return
	}

	select {
	case <-done:
	case <-l.ended:
	case <-ctx.Done():
	}
}

// Run listens until ctx is done.
func (l *Listener) Run(ctx context.Context) {
	watchers := map[overlay.NetworkID]watcher{}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer close(l.ended)

	var request chan struct{} // from Update, or nil
	for {
		changed := l.Changed()
		points, err := l.Points(ctx)
		if err != nil {
			return
		}
		l.syncWatchers(ctx, watchers, points, &tasks)

		if request != nil {
			for _, w := range watchers {
				w.await(ctx)
			}
			close(request)
		}

		if len(watchers) > 0 {
			changed = nil
		}
		request = l.awaitUpdate(ctx, changed)
	}
}

// syncWatchers starts, replaces and stops watchers so that there is one for each of the points.
func (l *Listener) syncWatchers(
	ctx context.Context, watchers map[overlay.NetworkID]watcher, points ListenPoints, tasks *sync.WaitGroup,
) {
	for id, point := range points {
		old, running := watchers[id]
		if running && old.point == fmt.Sprint(point) {
			continue
		}

		watchCtx, stop := context.WithCancel(ctx)
		w := watcher{point: fmt.Sprint(point), stop: stop, ready: make(chan struct{})}
		watchers[id] = w
		tasks.Go(func() { l.listenIn(watchCtx, id, point, w.ready) })
		if running { // overlap the two so that nothing is missed
			w.await(ctx)
			old.stop()
		}
	}

	for id, w := range watchers {
		if _, ok := points[id]; !ok {
			w.stop()
			delete(watchers, id)
		}
	}
}

// awaitUpdate waits for a request from Update and returns it. Without one, it returns nil at the
// next poll. If changed is not nil, there are no polls until it is closed.
func (l *Listener) awaitUpdate(ctx context.Context, changed <-chan struct{}) chan struct{} {
	for {
		var poll <-chan time.Time
		if changed == nil {
			poll = wake.Tick(pollInterval)
		}

		select {
		case <-changed:
			changed = nil
		case request := <-l.updates:
			return request
		case <-poll:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// listenIn passes a network's announcements to Handle in batches until ctx is done.
func (l *Listener) listenIn(
	ctx context.Context, id overlay.NetworkID, at datapath.ListenPoint, ready chan struct{},
) {
	announced := make(chan datapath.Announced, 64)
	var reader sync.WaitGroup
	defer reader.Wait()
	markReady := sync.OnceFunc(func() { close(ready) })
	reader.Go(func() { l.read(ctx, id, at, announced, markReady) })

	lastReply := map[netip.Addr]map[overlay.MAC]time.Time{}
	for _, ip := range at.Addrs {
		lastReply[ip] = map[overlay.MAC]time.Time{}
	}
	started := time.Now()
	unresponsive := func(ip netip.Addr, mac overlay.MAC) bool {
		return time.Since(started) > unresponsiveAfter && time.Since(lastReply[ip][mac]) > unresponsiveAfter
	}

	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for renewals := renewalBurst; ; {
		var batch []datapath.Announced
		var received time.Time
		select {
		case first := <-announced:
			received = time.Now()
			time.Sleep(batchDelay)
			batch = append(batch, first)
			for len(announced) > 0 {
				batch = append(batch, <-announced)
			}
		case <-tick.C:
			renewals = min(renewals+1, renewalBurst)
		case <-ctx.Done():
			return
		}

		for _, a := range batch {
			lastReply[a.IP][overlay.MAC(a.MAC)] = time.Now()
		}
		mayRenew := renewals > 0 && slices.ContainsFunc(batch, func(a datapath.Announced) bool { return a.Unsolicited })
		if mayRenew {
			renewals--
		}
		l.Handle(ctx, id, Announcements{All: batch, Received: received, MayRenew: mayRenew, Unresponsive: unresponsive})
	}
}

// read forwards a network's announcements until ctx is done. It retries if the network does not
// exist in the kernel yet.
func (l *Listener) read(
	ctx context.Context, id overlay.NetworkID, at datapath.ListenPoint,
	announced chan<- datapath.Announced,
	ready func(),
) {
	for ctx.Err() == nil {
		err := l.Listen(ctx, at, func(a datapath.Announced) {
			if a == (datapath.Announced{}) {
				ready()
				return
			}
			select {
			case announced <- a:
			case <-ctx.Done():
			}
		})

		select {
		case <-time.After(pollInterval / 4):
		case <-ctx.Done():
			return
		}
		l.Log.Debug("restarting address announcement listener", "network", id, "err", err)
	}
}
