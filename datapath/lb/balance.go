// Package lb keeps service addresses as wanted, in each namespace where programs
// ask for services.
//
// TCP is led to backends where a socket connects, for all namespaces at once, if the kernel can do
// that. The rest, and without it everything, takes rules in each namespace, which see each packet.
// So does TCP in a namespace that forwards packets, because those come from no socket there.
//
// Each namespace has a keeper of its own, so that neither a large load nor one that fails holds up
// the others, or anything else: not a start, not an attachment. What changes is written alone, all
// that waits for a namespace in one transaction. What is right is never touched; a daemon that ends
// leaves all as it is.
package lb

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/wake"
)

// Rules are the rules for service addresses of an open namespace, which they keep alive until they
// are closed. One goroutine uses them.
type Rules interface {
	// Inode is the namespace's.
	Inode() uint64
	// Generation names the state of all rules there; each transaction makes another.
	Generation() (uint32, error)
	// Read is what is there. An error with a datapath.Fault says what stands in the way.
	Read(want []*datapath.VIP) (datapath.Standing, error)
	// Write does all of the changes, or none where the generation is another. With anew it first
	// makes all that they have in common, in place of what is there.
	Write(generation uint32, anew bool, changes []datapath.VIPChange) (uint32, error)
	// Flush ends flows to VIPs whose backends are neither used nor kept, and all to addresses that
	// are none any more.
	Flush(now []*datapath.VIP, gone []netip.Addr) error
	// Remove takes all away.
	Remove() error
	Close()
}

// Kernel opens namespaces, and hears of changes in them.
type Kernel interface {
	Open(datapath.NS) (Rules, error)
	// Inode is that of the namespace which is at its path now.
	Inode(datapath.NS) (uint64, error)
	// Watch calls changed when rules in a namespace that was opened have changed, with their
	// generation then, or 0 when it may be another namespace. With lost some calls are missing.
	Watch(ctx context.Context, changed func(ns datapath.NS, generation uint32, lost bool)) error
	// Forwards reports whether a namespace routes packets of other namespaces or machines.
	Forwards(datapath.NS) (bool, error)
	// WatchForwarding calls changed when that may have changed in a namespace that was opened, or,
	// with lost, in any namespace.
	WatchForwarding(ctx context.Context, changed func(ns datapath.NS, lost bool)) error
	// Forget says that a namespace is of no more interest.
	Forget(datapath.NS)
}

// Sockets lead TCP to backends when a socket connects. One goroutine uses them.
type Sockets interface {
	// Set has them lead as wanted, but for namespaces that are absent. After an error
	// they lead nothing.
	Set(all []datapath.Balancer) (absent []datapath.NS, err error)
	// Harmed says whether others have taken away some of it. Set mends that.
	Harmed() bool
	// Forget says that another namespace may stand where one stood. Any goroutine may say it.
	Forget(datapath.NS)
	// End ends connections whose backends are neither used nor kept, some at a time.
	End() (more bool, err error)
	// Close lets go of them, as they are.
	Close()
}

// Config sets the loop's bounds and timing. Zero values mean the defaults.
type Config struct {
	Sweep    time.Duration // between two looks for changes that nobody told of; 30 s
	RetryMin time.Duration // until what failed is tried again, doubling; 20 ms
	RetryMax time.Duration // 30 s
}

const (
	atOnce = 4           // namespaces that are changed at a time
	loads  = 2           // and those of them that take more than one transaction
	chunk  = 1000        // backends, or so, in a transaction
	perVIP = 10          // backends that a VIP's own cost is worth
	glance = time.Second // between two looks whether sockets lead as they did
	// after which a namespace is closed: to close it at once takes as long as a change
	linger  = 50 * time.Millisecond
	reading = 10 // one part of so many of the time is spent on reading because of others' changes
)

// Loop keeps all namespaces. Its methods may be called from any goroutine.
type Loop struct {
	kernel  Kernel
	sockets Sockets
	cfg     Config
	log     *slog.Logger
	quick   chan struct{} // slots
	bulk    chan struct{}
	wake    wake.Signal
	warned  bool // that connections are not ended
	work    sync.WaitGroup

	mu      sync.Mutex
	all     []datapath.Balancer  // that are wanted
	asked   uint64               // counts what was
	done    uint64               // the newest that the sockets were given
	absent  map[datapath.NS]bool // those that the sockets could not have then
	byRules error                // why the keepers have TCP, too
	keepers map[datapath.NS]*keeper
	run     context.Context
	moved   chan struct{} // closed and replaced when a keeper has done something
}

// New makes a loop that does nothing before Run.
func New(k Kernel, s Sockets, cfg Config, log *slog.Logger) *Loop {
	for v, def := range map[*time.Duration]time.Duration{
		&cfg.Sweep: 30 * time.Second, &cfg.RetryMin: 20 * time.Millisecond,
		&cfg.RetryMax: 30 * time.Second,
	} {
		if *v == 0 {
			*v = def
		}
	}
	return &Loop{
		kernel: k, sockets: s, cfg: cfg, log: log, quick: make(chan struct{}, atOnce),
		bulk: make(chan struct{}, loads), wake: wake.New(),
		keepers: map[datapath.NS]*keeper{}, moved: make(chan struct{}),
	}
}

// Set says which VIPs are wanted in which namespaces. In a namespace that is not among them all
// goes. Neither the slice nor anything behind it must be changed afterwards.
func (l *Loop) Set(all []datapath.Balancer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = all
	l.asked++
	if l.done > 0 { // it is known what the sockets do
		l.ask()
	}
	l.wake.Send()
}

// ask gives each keeper what is wanted in its namespace, but for what the sockets do. One that is
// not wanted leaves: when it is again, the namespace may be another. The caller holds mu.
func (l *Loop) ask() {
	wanted := make(map[datapath.NS]bool, len(l.all))
	for _, b := range l.all {
		wanted[b.NS] = true
		k := l.keepers[b.NS]
		fresh := k == nil
		if fresh {
			k = newKeeper(l, b.NS)
			l.keepers[b.NS] = k
		}
		vips := b.VIPs()
		rest := vips
		if l.byRules == nil && !b.PerPacket {
			rest = datapath.WithoutTCP(vips)
		}
		k.ask(vips, rest, false)
		if fresh { // not before it is asked: it would take away what stands
			l.work.Go(func() { k.keep(l.run) })
		}
	}
	for ns, k := range l.keepers {
		if !wanted[ns] {
			k.ask(nil, nil, true)
			l.sockets.Forget(ns)
		}
	}
}

// lead has the sockets lead TCP as wanted, and leaves it to the keepers if they can't.
func (l *Loop) lead() {
	l.mu.Lock()
	all, asked := l.all, l.asked
	l.mu.Unlock()
	if asked == 0 { // nobody has said anything yet
		return
	}
	absent, err := l.sockets.Set(all)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil && (l.byRules == nil || l.byRules.Error() != err.Error()) {
		l.log.Warn("connections to service addresses are translated packet by packet, which is slower", "err", err)
	} else if err == nil && l.byRules != nil {
		l.log.Info("connections to service addresses are led to a backend when they begin")
	}
	l.done, l.byRules, l.absent = asked, err, map[datapath.NS]bool{}
	for _, ns := range absent {
		l.absent[ns] = true
	}
	l.ask()
	l.wakeWaiting()
}

// Wait returns when what was set for the namespaces before has been worked on: nil when all of it
// is in force, else what stands in the way of the first that lacks something.
func (l *Loop) Wait(ctx context.Context, places ...datapath.NS) error {
	for {
		l.mu.Lock()
		moved, busy := l.moved, l.done != l.asked
		var failed error
		for _, ns := range places {
			busy = busy || l.absent[ns]
			if k := l.keepers[ns]; k != nil {
				done, err := k.settled()
				busy = busy || !done
				if failed == nil {
					failed = err
				}
			}
		}
		l.mu.Unlock()
		if !busy {
			return failed
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return fmt.Errorf("wait for service addresses: %w", ctx.Err())
		}
	}
}

// Errs are what stands in the way, by namespace.
func (l *Loop) Errs() map[datapath.NS]error {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := map[datapath.NS]error{}
	for ns, k := range l.keepers {
		if _, err := k.settled(); err != nil {
			out[ns] = err
		}
	}
	return out
}

func (l *Loop) signal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wakeWaiting()
}

// wakeWaiting wakes those who wait. The caller holds mu.
func (l *Loop) wakeWaiting() {
	close(l.moved)
	l.moved = make(chan struct{})
}

// retire lets go of a keeper whose namespace is not wanted, unless it is again.
func (l *Loop) retire(k *keeper) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !k.unwanted() {
		return false
	}
	delete(l.keepers, k.ns)
	l.kernel.Forget(k.ns)
	return true
}

// ByRules is why connections are translated packet by packet, or nil where they are not.
func (l *Loop) ByRules() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byRules
}

// Run works until ctx ends, and leaves all as it is. It is called once.
func (l *Loop) Run(ctx context.Context) error {
	defer l.sockets.Close()
	defer l.work.Wait()
	l.run = ctx
	l.work.Go(func() {
		l.watch(ctx, func() error { return l.kernel.Watch(ctx, l.rulesChanged) })
	})
	l.work.Go(func() {
		l.watch(ctx, func() error { return l.kernel.WatchForwarding(ctx, l.forwardingChanged) })
	})
	sweep := time.NewTicker(l.cfg.Sweep)
	defer sweep.Stop()
	look := time.NewTicker(glance)
	defer look.Stop()
	again, wait := time.NewTimer(0), l.cfg.RetryMin
	defer again.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-l.wake:
			wait = l.cfg.RetryMin
		case <-again.C:
			wait = min(2*wait, l.cfg.RetryMax)
		case <-look.C:
			if !l.sockets.Harmed() {
				continue
			}
		case <-sweep.C:
			l.lookAtAll()
		}
		if l.lead(); len(l.absent) > 0 { // who makes a namespace says so, but for the first moments
			again.Reset(wait)
		}
		l.end(ctx)
	}
}

// end ends connections, until there is something else to do.
func (l *Loop) end(ctx context.Context) {
	for more := true; more && len(l.wake) == 0 && ctx.Err() == nil; {
		var err error
		if more, err = l.sockets.End(); err != nil && !l.warned { // it would say so each time
			l.warned = true
			l.log.Warn("connections to backends that are gone may wait until they time out",
				"err", err)
		}
	}
}

func (l *Loop) lookAtAll() {
	l.mu.Lock()
	all := maps.Clone(l.keepers)
	l.mu.Unlock()
	for ns, k := range all {
		l.sockets.Forget(ns)
		k.hear(0)
		k.recheckForwarding()
	}
}

// rulesChanged passes a change of rules on to the namespace's keeper.
func (l *Loop) rulesChanged(ns datapath.NS, generation uint32, lost bool) {
	if lost {
		l.lookAtAll()
		return
	}
	l.mu.Lock()
	k := l.keepers[ns]
	l.mu.Unlock()
	if k != nil {
		k.hear(generation)
	}
	if generation == 0 {
		l.sockets.Forget(ns)
		l.wake.Send()
	}
}

// forwardingChanged has the namespace's keeper, or all keepers, check forwarding again.
func (l *Loop) forwardingChanged(ns datapath.NS, lost bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if lost {
		for _, k := range l.keepers {
			k.recheckForwarding()
		}
	} else if k := l.keepers[ns]; k != nil {
		k.recheckForwarding()
	}
}

// watch runs a watcher until ctx ends, and restarts it when it fails.
func (l *Loop) watch(ctx context.Context, watcher func() error) {
	for ctx.Err() == nil {
		err := watcher()
		if ctx.Err() != nil {
			return
		}
		l.log.Warn("changes of the rules for service addresses are seen late, at the next sweep; trying again", "err", err)
		select {
		case <-ctx.Done():
		case <-time.After(l.cfg.RetryMax):
		}
	}
}
