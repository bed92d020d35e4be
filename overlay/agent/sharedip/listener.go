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
	"github.com/heddle-net/heddle/overlay/plan"
)

const (
	pollInterval = time.Second // between checks for networks to listen in
	// batchDelay batches announcements, as when a workload takes over several addresses.
	batchDelay = 20 * time.Millisecond
	// unresponsivePolls is for how many polls an owner may fail to answer before another workload's reply
	// wins the address. Each address is probed once a second. Unlike time, polls stop while the daemon stalls.
	unresponsivePolls = 4
	// renewalBurst limits the renewals of turns, which each publish a record. Each poll allows one more.
	renewalBurst = 5
)

// ListenPoints holds the interface and addresses to listen for in each network.
type ListenPoints map[overlay.NetworkID]datapath.ListenPoint

// Owners holds the owner of each shared address of a network.
type Owners map[netip.Addr]plan.AddressOwner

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
	// Handle is called with each batch of announcements. It returns the owners after the batch.
	Handle func(context.Context, overlay.NetworkID, Announcements) Owners
	// Announce tells a network's local workloads that ip is at mac.
	Announce func(at datapath.ListenPoint, ip netip.Addr, mac datapath.MAC) error
	Log      *slog.Logger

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

	polls := 0
	lastReply := map[netip.Addr]map[overlay.MAC]int{} // as a value of polls
	for _, ip := range at.Addrs {
		lastReply[ip] = map[overlay.MAC]int{}
	}
	unresponsive := func(ip netip.Addr, mac overlay.MAC) bool { return polls-lastReply[ip][mac] >= unresponsivePolls }
	heard := map[netip.Addr]datapath.MAC{} // the last unsolicited announcement of each address

	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for renewals := renewalBurst; ; {
		var batch []datapath.Announced
		select {
		case first := <-announced:
			time.Sleep(batchDelay)
			batch = append(batch, first)
		case <-tick.C:
			polls++
			renewals = min(renewals+1, renewalBurst)
		case <-ctx.Done():
			return
		}
		for len(announced) > 0 {
			batch = append(batch, <-announced)
		}

		for _, a := range batch {
			lastReply[a.IP][overlay.MAC(a.MAC)] = polls
			if a.Unsolicited {
				heard[a.IP] = a.MAC
			}
		}
		mayRenew := renewals > 0 && slices.ContainsFunc(batch, func(a datapath.Announced) bool { return a.Unsolicited })
		if mayRenew {
			renewals--
		}
		owners := l.Handle(ctx, id, Announcements{All: batch, MayRenew: mayRenew, Unresponsive: unresponsive})
		l.correctCaches(at, heard, owners)
	}
}

// correctCaches announces the owner of each address for which the local workloads have heard another
// MAC address, and removes it from heard. The data path announces only changes of its neighbor entry,
// and an announcement that lost may have caused none.
func (l *Listener) correctCaches(at datapath.ListenPoint, heard map[netip.Addr]datapath.MAC, owners Owners) {
	for ip, mac := range heard {
		owner, isOwned := owners[ip]
		if !isOwned || datapath.MAC(owner.MAC) == mac {
			continue
		}

		if err := l.Announce(at, ip, datapath.MAC(owner.MAC)); err != nil {
			l.Log.Warn("failed to announce the owner of a shared address; retrying", "address", ip, "err", err)
			continue
		}
		delete(heard, ip)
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
