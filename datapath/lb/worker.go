package lb

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/wake"
)

// worker maintains the rules of one namespace.
type worker struct {
	*Loop
	ns   datapath.NS
	wake wake.Signal

	mu           sync.Mutex
	want         []*datapath.VIP // all desired VIPs
	ruleVIPs     []*datapath.VIP // those that need rules: without TCP if sockets balance it
	unlisted     bool            // the namespace is no longer listed
	version      uint64          // version of the desired state
	done         uint64          // latest version that was processed
	err          error
	dirty        bool   // the rules may have been changed externally
	installedGen uint32 // generation of installed; 0 if unknown
	pendingGen   uint32 // generation being written; 0 if none

	forwardingChecked bool // forwards is up to date

	// The remaining fields belong to the worker's goroutine.
	rules      Rules // nil while closed
	used       time.Time
	inode      uint64
	installed  []*datapath.VIP
	hasBase    bool                     // the parts shared by all VIPs exist
	staleVIPs  map[string]*datapath.VIP // VIPs whose flows must be checked, by service
	staleAddrs map[netip.Addr]bool      // addresses whose flows must be checked
	quietUntil time.Time                // external changes are not checked until then
	failures   int                      // consecutive failures
	logged     bool                     // they have been logged

	forwards bool // the namespace routes packets, so TCP needs rules too
}

func newWorker(l *Loop, ns datapath.NS) *worker {
	return &worker{
		Loop:       l,
		ns:         ns,
		wake:       wake.New(),
		staleVIPs:  map[string]*datapath.VIP{},
		staleAddrs: map[netip.Addr]bool{},
	}
}

// set updates the desired state.
func (k *worker) set(vips, ruleVIPs []*datapath.VIP, unlisted bool) {
	k.mu.Lock()
	defer k.mu.Unlock()

	sameVIPs := slices.Equal(vips, k.want) && slices.Equal(ruleVIPs, k.ruleVIPs)
	if k.version > 0 && unlisted == k.unlisted && sameVIPs {
		return
	}

	if k.unlisted && !unlisted { // the namespace may have been replaced
		k.installedGen, k.dirty = 0, true
	}
	k.want, k.ruleVIPs, k.unlisted = vips, ruleVIPs, unlisted
	k.version++
	k.wake.Send()
}

// notify reports a new ruleset generation, or 0 if it is unknown.
func (k *worker) notify(generation uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if generation != 0 && (generation == k.installedGen || generation == k.pendingGen) {
		return // caused by this worker
	}
	k.dirty = true
	k.wake.Send()
}

// recheckForwarding notes that the namespace may have started to forward packets.
func (k *worker) recheckForwarding() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.forwardingChecked {
		k.forwardingChecked = false
		k.wake.Send()
	}
}

// checkForwarding updates forwards.
func (k *worker) checkForwarding(ctx context.Context) error {
	if !acquireSlot(ctx, k.quickSlots) {
		return ctx.Err()
	}
	defer releaseSlot(k.quickSlots)
	if err := k.open(); err != nil { // changes are reported from here on
		return err
	}

	k.setChecked(true) // first, so that a change during the check causes another
	var err error
	if k.forwards, err = k.kernel.Forwards(k.ns); err != nil {
		k.setChecked(false)
	}
	return err
}

func (k *worker) setChecked(checked bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.forwardingChecked = checked
}

// hasTCPRules reports whether the namespace has rules for TCP. Connections depend on them, so they
// stay as long as the namespace.
func (k *worker) hasTCPRules() bool { return slices.ContainsFunc(k.installed, (*datapath.VIP).HasTCP) }

// status returns the latest version, and the last one that was processed with its result.
func (k *worker) status() (version, done uint64, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.version, k.done, k.err
}

func (k *worker) isUnlisted() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.unlisted
}

// setGenerations records the generation of installed, and the one being written.
func (k *worker) setGenerations(installed, pending uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.installedGen, k.pendingGen = installed, pending
}

// idleWait is the time until the next pass if nothing is left to do.
const idleWait = time.Hour

// loop works until ctx is done or the worker is retired.
func (k *worker) loop(ctx context.Context) {
	due, timer := time.Now(), time.NewTimer(0)
	defer timer.Stop()
	defer k.close()

	for {
		woken := false
		select {
		case <-ctx.Done():
			return
		case <-k.wake:
			woken = true
		case <-timer.C:
		}

		if woken || !time.Now().Before(due) {
			wait, exit := k.pass(ctx)
			if exit {
				return
			}
			due = time.Now().Add(wait)
		}

		wait := time.Until(due)
		if k.rules != nil {
			if idle := time.Since(k.used); idle >= linger {
				k.close()
			} else {
				wait = min(wait, linger-idle)
			}
		}
		timer.Reset(wait)
	}
}

func (k *worker) close() {
	if k.rules != nil {
		k.rules.Close()
		k.rules = nil
	}
}

// pass reconciles the namespace once. It returns the longest time to wait before the next pass, and
// whether the worker should exit.
func (k *worker) pass(ctx context.Context) (wait time.Duration, exit bool) {
	k.mu.Lock()
	version, unlisted := k.version, k.unlisted
	k.mu.Unlock()

	var err error
	if unlisted {
		err = k.cleanUp(ctx)
	} else {
		version, err = k.sync(ctx)
	}
	if ctx.Err() != nil {
		return idleWait, true
	}

	wait = idleWait
	if err != nil {
		wait = k.recordFailure(err)
	} else {
		k.recordSuccess()
	}
	k.mu.Lock()
	if k.dirty {
		wait = min(wait, max(0, time.Until(k.quietUntil)))
	}
	k.mu.Unlock()

	exit = unlisted && err == nil && k.retire(k)
	k.finish(version, err)
	return wait, exit
}

// recordFailure counts a failed pass, logs it if it persists, and returns the delay before a retry.
func (k *worker) recordFailure(err error) (delay time.Duration) {
	delay = min(k.cfg.RetryMin<<min(k.failures, 20), k.cfg.RetryMax)
	k.failures++
	if datapath.FaultOf(err) == datapath.NoNamespace {
		// No event reports the namespace's creation, and the reconciler logs its absence.
		return min(delay, absentRetry)
	}

	if k.failures >= warnAfter && !k.logged {
		k.logged = true
		k.log.Warn("failed to update virtual IP rules; retrying", "namespace", k.ns, "err", err)
	}
	return delay
}

// recordSuccess ends a series of failures.
func (k *worker) recordSuccess() {
	if k.logged {
		k.log.Info("virtual IP rules are in sync again", "namespace", k.ns)
	}
	k.failures, k.logged = 0, false
}

// finish publishes the result for a version of the desired state.
func (k *worker) finish(version uint64, err error) {
	k.mu.Lock()
	same := k.done == version && k.err == nil && err == nil
	k.done, k.err = version, err
	k.mu.Unlock()
	if !same {
		k.signal()
	}
}

const (
	// warnAfter is the number of failures before one is logged. The first few may only mean that
	// the namespace is being deleted.
	warnAfter   = 5
	absentRetry = 250 * time.Millisecond
)

// cleanUp removes the rules, if the namespace still exists.
func (k *worker) cleanUp(ctx context.Context) error {
	if !acquireSlot(ctx, k.quickSlots) {
		return ctx.Err()
	}
	defer releaseSlot(k.quickSlots)

	err := k.open()
	if err == nil {
		k.setGenerations(0, 0)
		err = k.rules.Remove()
	}
	if datapath.FaultOf(err) != "" {
		return nil // the namespace is gone, or heddle does not own the table
	}
	return err
}

// sync applies the latest desired state and returns its version.
func (k *worker) sync(ctx context.Context) (version uint64, err error) {
	conflicts := 0
	justChecked := false // keeps a stream of link changes from starving the other steps
	for {
		k.mu.Lock()
		version = k.version
		if !justChecked && k.needsForwardingCheck() {
			k.mu.Unlock()
			justChecked = true
			if err := k.checkForwarding(ctx); err != nil {
				return version, err
			}
			continue
		}
		justChecked = false

		verify := k.dirty && !time.Now().Before(k.quietUntil)
		if verify {
			k.dirty = false
		}
		want := k.ruleVIPs
		if k.forwards || k.hasTCPRules() {
			want = k.want
		}
		isRead, unlisted := k.installedGen != 0, k.unlisted
		k.mu.Unlock()
		if unlisted {
			return version, nil
		}

		var changes []datapath.VIPChange
		if isRead {
			want = datapath.KeepUnknown(want, k.installed)
			changes = datapath.ChangedVIPs(k.installed, want)
		}
		inSync := isRead && !verify && len(changes) == 0
		if inSync {
			k.finish(version, nil)
			if !k.hasStaleFlows() {
				return version, nil
			}
		}

		// Terminating flows counts as bulk work, so that it does not delay rule updates elsewhere.
		chunk := firstChunk(changes)
		isLast := len(chunk) == len(changes)
		slots := k.quickSlots
		if !isLast || inSync {
			slots = k.bulkSlots
		}
		if !acquireSlot(ctx, slots) {
			return version, ctx.Err()
		}
		err := k.step(want, chunk, isLast, verify)
		releaseSlot(slots)

		if errors.Is(err, datapath.ErrOtherGeneration) && conflicts < maxConflicts {
			conflicts++
		} else if err != nil {
			return version, err
		}
	}
}

// needsForwardingCheck reports whether the desired rules depend on whether the namespace forwards
// packets, and that may have changed. The caller holds mu.
func (k *worker) needsForwardingCheck() bool {
	return !k.forwardingChecked && !k.unlisted && !slices.Equal(k.want, k.ruleVIPs) && !k.hasTCPRules()
}

// hasStaleFlows reports whether any flows are scheduled to be checked.
func (k *worker) hasStaleFlows() bool { return len(k.staleVIPs) > 0 || len(k.staleAddrs) > 0 }

// maxConflicts is how often a write is retried after a concurrent ruleset change.
const maxConflicts = 5

func acquireSlot(ctx context.Context, slots chan struct{}) bool {
	select {
	case slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func releaseSlot(slots chan struct{}) { <-slots }

// firstChunk returns as many of the changes as fit in one transaction.
func firstChunk(changes []datapath.VIPChange) []datapath.VIPChange {
	size := 0
	for i, c := range changes {
		if c.New != nil {
			for _, p := range c.New.Ports {
				size += len(p.Backends)
			}
		}
		size += perVIP
		if size >= chunkSize {
			return changes[:i+1]
		}
	}
	return changes
}

// open opens the namespace, or reopens it if it has been replaced.
func (k *worker) open() (err error) {
	k.used = time.Now()
	if k.rules != nil {
		if inode, err := k.kernel.Inode(k.ns); err == nil && inode == k.inode {
			return nil
		}
		k.close()
	}

	if k.rules, err = k.kernel.Open(k.ns); err != nil {
		k.rules = nil
		return err
	}
	if inode := k.rules.Inode(); inode != k.inode { // the namespace was recreated
		k.inode, k.forwards = inode, false
		k.setChecked(false)
		k.setGenerations(0, 0)
	}
	return nil
}

// step does one unit of work: it reads the rules, writes changes or, once there are none left,
// terminates flows.
func (k *worker) step(want []*datapath.VIP, changes []datapath.VIPChange, last, verify bool) error {
	defer func() { k.used = time.Now() }()
	if err := k.open(); err != nil {
		return err
	}

	if verify && k.installedGen != 0 {
		generation, err := k.rules.Generation()
		if err != nil {
			return err
		}
		if generation != k.installedGen {
			k.setGenerations(0, 0)
		}
	}

	switch {
	case k.installedGen == 0:
		return k.read(want)
	case len(changes) > 0 && len(want) == 0:
		return k.remove()
	case len(changes) > 0:
		return k.write(want, changes, last)
	}
	return k.flush()
}

// read loads the observed state. It schedules all flows for checking, because nothing is known
// about them.
func (k *worker) read(want []*datapath.VIP) error {
	begin := time.Now()
	state, err := k.rules.Read(want)
	k.quietUntil = time.Now().Add(readShare * time.Since(begin))
	if err != nil {
		return err
	}

	k.installed, k.hasBase = state.VIPs, state.Intact
	if len(want) == 0 && state.Exists {
		return k.remove()
	}
	for _, v := range want {
		k.staleVIPs[v.Service] = v
	}
	k.setGenerations(state.Generation, 0)
	return nil
}

// remove deletes all rules when there are no VIPs, which also turns off connection tracking.
func (k *worker) remove() error {
	k.setGenerations(0, 0)
	if err := k.rules.Remove(); err != nil {
		return err
	}

	k.installed, k.hasBase = nil, false
	clear(k.staleVIPs)
	clear(k.staleAddrs)
	generation, err := k.rules.Generation()
	if err == nil {
		k.setGenerations(generation, 0)
	}
	return err
}

// write applies changes in one transaction. last means that they complete the update to want.
func (k *worker) write(want []*datapath.VIP, changes []datapath.VIPChange, last bool) error {
	k.setGenerations(k.installedGen, k.installedGen+1)
	generation, err := k.rules.Write(k.installedGen, !k.hasBase, changes)
	if err != nil {
		k.setGenerations(0, 0)
		return err
	}

	k.setGenerations(generation, 0)
	k.hasBase = true
	if last {
		k.installed = want
	} else {
		k.installed = datapath.WithChanges(k.installed, changes)
	}

	for _, c := range changes {
		if c.EndsFlows("tcp", "udp", "sctp") {
			k.scheduleFlush(c)
		}
	}
	return nil
}

func (k *worker) scheduleFlush(c datapath.VIPChange) {
	delete(k.staleVIPs, c.Old.Service)
	for _, a := range c.Old.Addrs {
		k.staleAddrs[a] = true
	}
	if c.New != nil {
		k.staleVIPs[c.New.Service] = c.New
	}
}

// flush terminates the flows that the installed VIPs no longer allow.
func (k *worker) flush() error {
	if !k.hasStaleFlows() {
		return nil
	}

	var stale []*datapath.VIP
	for _, v := range k.installed {
		wasStale := k.staleVIPs[v.Service] != nil
		for _, a := range v.Addrs {
			wasStale = wasStale || k.staleAddrs[a]
			delete(k.staleAddrs, a)
		}
		if wasStale {
			stale = append(stale, v)
		}
	}

	var gone []netip.Addr
	for a := range k.staleAddrs {
		gone = append(gone, a)
	}
	if err := k.rules.Flush(stale, gone); err != nil {
		return err
	}
	clear(k.staleVIPs)
	clear(k.staleAddrs)
	return nil
}
