// Package lb programs load balancing for virtual IPs in every namespace that uses services.
//
// If the kernel supports it, TCP is balanced at the socket level, for all namespaces at once. Other
// protocols use per-packet nftables rules in each namespace. So does TCP if socket-level balancing
// is unavailable, if the namespace is in too many networks, or if it forwards packets, which come from
// no local socket.
//
// Each namespace has its own worker, so that a large or failing update delays neither other
// namespaces, nor startup, nor an attach. Only changes are written, and a namespace's pending
// changes share a transaction. Rules that are already correct are never touched, and everything
// stays in place when the daemon exits.
package lb

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
)

// Rules is a handle to the VIP rules of one namespace. It keeps the namespace alive until it is
// closed, and is not safe for concurrent use.
type Rules interface {
	// Inode returns the namespace's inode.
	Inode() uint64
	// Generation returns the ruleset's generation, which changes with every transaction.
	Generation() (uint32, error)
	// Read returns the observed state. An error with a datapath.Fault has a known cause.
	Read(want []*datapath.VIP) (datapath.BalancerState, error)
	// Write applies the changes atomically, or not at all if the ruleset's generation differs. If
	// recreate is set, it first replaces the parts that all VIPs share. The rules remember which
	// targets they have sent flows to. Write adds to reached those that it makes them forget.
	Write(generation uint32, recreate bool, changes []datapath.VIPChange, reached datapath.Targets) (uint32, error)
	// HasSurplus reports whether the rules have entries that only serve packets from before a change. It
	// knows of those that this handle has read or written.
	HasSurplus() bool
	// Prune deletes those entries, and reports whether a flow may have used one.
	Prune(generation uint32) (next uint32, wasUsed bool, err error)
	// Flush terminates the flows to now whose backends are neither active nor draining, and all
	// flows to the addresses in gone that are not in now. It returns the targets of the remaining flows.
	Flush(now []*datapath.VIP, gone []netip.Addr) (datapath.Targets, error)
	// Remove deletes all VIP rules.
	Remove() error
	Close()
}

// Kernel opens namespaces and watches them for changes.
type Kernel interface {
	Open(datapath.NS) (Rules, error)
	// Inode returns the inode of the namespace that is currently at the path.
	Inode(datapath.NS) (uint64, error)
	// Watch calls changed with the new generation when the rules of an opened namespace change, or
	// with 0 if the namespace may have been replaced. lost means that changes may have been
	// missed, and is also reported once Watch has subscribed.
	Watch(ctx context.Context, changed func(ns datapath.NS, generation uint32, lost bool)) error
	// Forwards reports whether a namespace routes packets of other namespaces or machines.
	Forwards(datapath.NS) (bool, error)
	// WatchForwarding calls changed when that may have changed in a namespace that was opened, or,
	// with lost, in any namespace.
	WatchForwarding(ctx context.Context, changed func(ns datapath.NS, lost bool)) error
	// GracePeriod returns a channel that is closed once the packets that are now in any rules have left them.
	GracePeriod() <-chan struct{}
	// Forget stops watching a namespace.
	Forget(datapath.NS)
}

// Sockets is the socket-level TCP load balancer. Only Forget and TakeRefusals are safe for concurrent use.
type Sockets interface {
	// Set applies the desired balancers and returns the namespaces that do not exist. After an
	// error, nothing is balanced.
	Set(all []datapath.Balancer) (absent []datapath.NS, err error)
	// Damaged reports whether a program or map was removed externally. Set repairs that.
	Damaged() bool
	// Forget notes that a namespace may have been replaced.
	Forget(datapath.NS)
	// CloseStale terminates some of the connections whose backends are neither active nor draining, and
	// reports whether more remain.
	CloseStale() (more bool, err error)
	// Rescue notes, for each namespace, the backends from which its unanswered connection attempts must move.
	Rescue(silent map[datapath.NS][]netip.Addr) error
	// ContinueRescues does some of that work, and returns when more is due, or zero.
	ContinueRescues() (next time.Time, err error)
	// TakeRefusals returns the connections that it has refused since the last call.
	TakeRefusals() map[datapath.NS][]datapath.Attempts
	// Close releases the programs and maps, leaving them in place.
	Close()
}

// Config sets the loop's timing. Zero values mean the defaults.
type Config struct {
	Sweep    time.Duration // base of wake.ResyncDelay between checks of all namespaces; default 30 s
	RetryMin time.Duration // first retry delay, doubled on each failure; default 20 ms
	RetryMax time.Duration // longest retry delay; default 30 s
}

const (
	maxQuick   = 4           // concurrent updates that fit in one transaction
	maxBulk    = 2           // concurrent larger updates
	chunkSize  = 1000        // approximate number of backends per transaction
	perVIP     = 10          // the overhead of a VIP, counted in backends
	checkEvery = time.Second // interval of checks that socket-level balancing is intact
	// linger is how long an idle namespace stays open, because closing it costs as much as an
	// update.
	linger    = 50 * time.Millisecond
	readShare = 10 // at most 1/readShare of the time is spent rereading after external changes
)

// Loop maintains the balancers of all namespaces. It is safe for concurrent use.
type Loop struct {
	kernel     Kernel
	sockets    Sockets
	cfg        Config
	log        *slog.Logger
	quickSlots chan struct{} // semaphores for small and bulk updates
	bulkSlots  chan struct{}
	wake       wake.Signal
	warned     bool // a failure to terminate connections has been logged
	work       sync.WaitGroup

	mu            sync.Mutex
	desired       []datapath.Balancer          // desired state
	version       uint64                       // version of desired
	syncedVersion uint64                       // latest version given to sockets
	absent        map[datapath.NS]bool         // namespaces that sockets did not find in that version
	fallback      error                        // why TCP falls back to nftables rules, or nil
	silent        map[datapath.NS][]netip.Addr // what Rescue has noted since sockets was last updated
	workers       map[datapath.NS]*worker
	runCtx        context.Context
	progress      chan struct{} // closed and replaced whenever a worker makes progress
}

// New returns a loop that does nothing until Run is called.
func New(k Kernel, s Sockets, cfg Config, log *slog.Logger) *Loop {
	cfg.Sweep = cmp.Or(cfg.Sweep, 30*time.Second)
	cfg.RetryMin = cmp.Or(cfg.RetryMin, 20*time.Millisecond)
	cfg.RetryMax = cmp.Or(cfg.RetryMax, 30*time.Second)

	return &Loop{
		kernel:     k,
		sockets:    s,
		cfg:        cfg,
		log:        log,
		quickSlots: make(chan struct{}, maxQuick),
		bulkSlots:  make(chan struct{}, maxBulk),
		wake:       wake.New(),
		silent:     map[datapath.NS][]netip.Addr{},
		workers:    map[datapath.NS]*worker{},
		progress:   make(chan struct{}),
	}
}

// Set sets the desired VIPs of every namespace. Namespaces that are not listed lose their rules.
// The caller must not modify the slice or its contents afterwards.
func (l *Loop) Set(all []datapath.Balancer) {
	l.mu.Lock()
	defer l.mu.Unlock()

	isSynced := l.syncedVersion > 0 && l.syncedVersion == l.version
	isInstalled := isSynced && len(l.absent) == 0 && l.fallback == nil
	if isInstalled && slices.EqualFunc(l.desired, all, datapath.Balancer.Equal) {
		return
	}

	l.desired = all
	l.version++
	if l.syncedVersion > 0 { // it is known whether socket-level balancing works
		l.dispatch()
	}
	l.wake.Send()
}

// dispatch gives each worker the desired VIPs of its namespace. The workers of unlisted namespaces
// are told to clean up and exit, because the namespace may have been replaced by the time it is
// listed again. The caller holds mu.
func (l *Loop) dispatch() {
	wanted := make(map[datapath.NS]bool, len(l.desired))
	for _, b := range l.desired {
		wanted[b.NS] = true
		w := l.workers[b.NS]
		isNew := w == nil
		if isNew {
			w = newWorker(l, b.NS)
			l.workers[b.NS] = w
		}

		vips := b.VIPs()
		ruleVIPs := vips
		if l.fallback == nil && !b.PerPacket && !b.HasTooManyNetworks() {
			ruleVIPs = datapath.WithoutTCP(vips)
		}
		w.set(vips, ruleVIPs, false)
		if isNew { // start it only now, or it would remove the existing rules
			l.work.Go(func() { w.loop(l.runCtx) })
		}
	}

	for ns, w := range l.workers {
		if !wanted[ns] {
			w.set(nil, nil, true)
			l.sockets.Forget(ns)
		}
	}
}

// syncSockets updates socket-level balancing, and falls back to nftables rules if that fails.
func (l *Loop) syncSockets() {
	l.mu.Lock()
	all, version := slices.Clone(l.desired), l.version
	for i, b := range all {
		all[i].HasTCPRules = l.workers[b.NS] != nil && l.workers[b.NS].balancesTCP.Load()
	}
	silent := l.silent
	l.silent = map[datapath.NS][]netip.Addr{}
	l.mu.Unlock()
	if version == 0 { // Set has not been called yet
		return
	}

	absent, err := l.sockets.Set(all)
	l.warnOfRescue(l.sockets.Rescue(silent))
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil && (l.fallback == nil || l.fallback.Error() != err.Error()) {
		l.log.Warn("failed to enable socket-level load balancing; using slower per-packet rules", "err", err)
	} else if err == nil && l.fallback != nil {
		l.log.Info("socket-level load balancing is enabled again")
	}

	l.syncedVersion = version
	l.fallback = err
	l.absent = map[datapath.NS]bool{}
	for _, ns := range absent {
		l.absent[ns] = true
	}
	l.dispatch()
	l.wakeWaiting()
}

// Wait blocks until the last Set has been processed for the given namespaces. It returns the error
// of the first one that failed, if any. Later calls of Set do not prolong the wait.
func (l *Loop) Wait(ctx context.Context, namespaces ...datapath.NS) error {
	l.mu.Lock()
	target := l.version
	l.mu.Unlock()

	awaited := map[*worker]uint64{} // each worker's version once it has been given that Set
	retried := map[*worker]bool{}
	for {
		l.mu.Lock()
		progress, dispatched := l.progress, l.syncedVersion >= target
		busy := !dispatched
		var failed error
		for _, ns := range namespaces {
			busy = busy || l.absent[ns]
			w := l.workers[ns]
			if w == nil || !dispatched {
				continue
			}
			version, done, err := w.status()
			if awaited[w] == 0 {
				awaited[w] = version
			}
			// The caller may have created the namespace since the worker missed it.
			if datapath.FaultOf(err) == datapath.NoNamespace && !retried[w] {
				awaited[w], retried[w] = w.retryNow(), true
			}
			busy = busy || done < awaited[w]
			failed = cmp.Or(failed, err)
		}
		l.mu.Unlock()

		if !busy {
			return failed
		}

		select {
		case <-progress:
		case <-ctx.Done():
			return fmt.Errorf("failed to wait for virtual IPs: %w", ctx.Err())
		}
	}
}

// Errs returns the current errors by namespace.
func (l *Loop) Errs() map[datapath.NS]error {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := map[datapath.NS]error{}
	for ns, w := range l.workers {
		if _, _, err := w.status(); err != nil {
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

// wakeWaiting wakes the callers of Wait. The caller holds mu.
func (l *Loop) wakeWaiting() {
	close(l.progress)
	l.progress = make(chan struct{})
}

// retire removes a worker and returns true, unless its namespace has been listed again.
func (l *Loop) retire(w *worker) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !w.isUnlisted() {
		return false
	}
	delete(l.workers, w.ns)
	l.kernel.Forget(w.ns)
	return true
}

// FallbackReason returns why TCP is balanced per packet instead of per socket, or nil if it is not.
func (l *Loop) FallbackReason() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.fallback
}

// InTooManyNetworks returns the namespaces whose TCP is balanced per packet for that reason.
func (l *Loop) InTooManyNetworks() (all []datapath.NS) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.desired {
		if b.HasTooManyNetworks() {
			all = append(all, b.NS)
		}
	}
	return all
}

// Run works until ctx is done, and leaves the kernel state in place. It must be called only once.
func (l *Loop) Run(ctx context.Context) error {
	defer l.sockets.Close()
	defer l.work.Wait()
	l.runCtx = ctx

	l.work.Go(func() {
		l.watch(ctx, func() error { return l.kernel.Watch(ctx, l.rulesChanged) })
	})
	l.work.Go(func() {
		l.watch(ctx, func() error { return l.kernel.WatchForwarding(ctx, l.forwardingChanged) })
	})

	var sweep, damageCheck, rescue <-chan time.Time
	retry, retryDelay := time.NewTimer(0), l.cfg.RetryMin
	defer retry.Stop()
	for {
		if n := l.countBalancers(); n > 0 || l.FallbackReason() != nil {
			if sweep == nil {
				sweep = time.After(wake.ResyncDelay(wake.Backstop(l.cfg.Sweep), n))
			}
			if damageCheck == nil {
				damageCheck = wake.Tick(checkEvery)
			}
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-l.wake:
			retryDelay = l.cfg.RetryMin
		case <-retry.C:
			retryDelay = min(2*retryDelay, l.cfg.RetryMax)
		case <-damageCheck:
			damageCheck = nil
			if !l.sockets.Damaged() {
				continue
			}
		case <-rescue:
			rescue = l.continueRescues()
			continue
		case <-sweep:
			sweep = nil
			l.recheckAll()
		}

		l.syncSockets()
		if len(l.absent) > 0 { // poll, because a namespace's creation may not be reported yet
			retry.Reset(retryDelay)
		}
		rescue = l.continueRescues()
		l.closeStaleConnections(ctx)
	}
}

func (l *Loop) countBalancers() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.desired)
}

// closeStaleConnections terminates connections to removed backends until there is other work.
func (l *Loop) closeStaleConnections(ctx context.Context) {
	for more := true; more && len(l.wake) == 0 && ctx.Err() == nil; {
		var err error
		more, err = l.sockets.CloseStale()
		if err != nil && !l.warned { // log only once, because the error would recur
			l.warned = true
			l.log.Warn("failed to close connections to removed backends; they may hang until they time out",
				"err", err)
		}
	}
}

func (l *Loop) recheckAll() {
	l.mu.Lock()
	workers := maps.Clone(l.workers)
	l.mu.Unlock()

	for ns, w := range workers {
		l.sockets.Forget(ns)
		w.notify(0)
		w.recheckForwarding()
	}
}

// rulesChanged forwards a ruleset change to the namespace's worker.
func (l *Loop) rulesChanged(ns datapath.NS, generation uint32, lost bool) {
	if lost {
		l.recheckAll()
		return
	}
	l.mu.Lock()
	w := l.workers[ns]
	l.mu.Unlock()

	if w != nil {
		w.notify(generation)
	}
	if generation == 0 {
		l.sockets.Forget(ns)
		l.wake.Send()
	}
}

// forwardingChanged makes the namespace's worker, or all workers, check forwarding again.
func (l *Loop) forwardingChanged(ns datapath.NS, lost bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if lost {
		for _, w := range l.workers {
			w.recheckForwarding()
		}
	} else if w := l.workers[ns]; w != nil {
		w.recheckForwarding()
	}
}

// watch runs a watcher until ctx ends, and restarts it when it fails.
func (l *Loop) watch(ctx context.Context, watcher func() error) {
	for ctx.Err() == nil {
		err := watcher()
		if ctx.Err() != nil {
			return
		}

		lasting.Warn(l.log, l.cfg.RetryMax, "failed to watch virtual IP rules; retrying, and relying on periodic checks until then", "err", err)
		select {
		case <-ctx.Done():
		case <-time.After(l.cfg.RetryMax):
		}
	}
}

// TakeRefusals returns the TCP connections to VIPs that socket-level balancing has refused since the last
// call. Those leave no packet and move no counter of their namespace.
func (l *Loop) TakeRefusals() map[datapath.NS][]datapath.Attempts { return l.sockets.TakeRefusals() }
