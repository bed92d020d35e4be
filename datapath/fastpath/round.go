package fastpath

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
)

// scope is how much a pass checks. Each scope includes the previous ones.
type scope int

const (
	newLinks     scope = iota // also new nodes, and the host if it has changed
	periodic                  // packet filters for which the kernel sends no notification
	someNetworks              // the maps, and the programs of sweptNetworks networks in rotation
	everything
)

const (
	sweptNetworks = 16
	retryTime     = time.Minute // after a failure to load
	readShare     = 200         // at most 1/readShare of the time is spent verifying
	unknownLink   = -1
)

// worker holds the state that only the loop's goroutine uses.
type worker struct {
	*Loop
	underlayCache
	hostChanged      wake.Signal
	objects          *objects // nil while the fast path is off
	removed          bool     // no programs or pins are left in the kernel
	underlayLink     int32    // index of the interface with the program, 0, or unknownLink
	ops              uint64   // the reconciler's count of operations at the last pass
	isResyncDue      bool     // see Config.Resync
	swept, sweepEnd  int      // networks verified so far, and how many that should be
	renewed          time.Time
	nextTry          time.Time
	nextSweep        time.Time
	nextRead         time.Time // of programs and maps
	lastRepair       time.Time // by the reconciler
	reported, warned string    // the host's last reported Path, and its last logged fault
}

// sawRepair reports whether the reconciler has repaired drift since the last call, in which case
// link indexes may have changed.
func (w *worker) sawRepair() bool {
	all := w.reconciler.Status().Repairs
	if len(all) == 0 || all[len(all)-1].Equal(w.lastRepair) {
		return false
	}
	w.lastRepair = all[len(all)-1]
	return true
}

func dueIn(base time.Duration, objects int) time.Time {
	return time.Now().Add(wake.ResyncDelay(wake.Backstop(base), objects))
}

// round runs one reconcile pass of the fast path.
func (w *worker) round(ctx context.Context, s scope) {
	v := w.forwarding.follow(w.reconciler.Wanted)
	if v.want == nil {
		return
	}

	defer w.reportPath()
	w.load(len(v.networks) > 0)
	if w.objects == nil && w.removed {
		return
	}

	host, err := openHost(w.cfg.Places)
	if err != nil {
		w.turnOff(err)
		return
	}
	defer host.Close()

	t := &attacher{places: w.cfg.Places, host: host, objects: w.objects}
	if w.objects == nil {
		w.remove(t, v)
		return
	}

	v = w.forwarding.follow(w.reconciler.Wanted)               // load may have reset the view
	if s == everything || time.Since(w.renewed) > Lifetime/2 { // after a stall, events may be queued
		w.hostRead = false
	}

	u := w.syncUnderlay(t, v, s)
	switched := u.Index != v.underlay.Index
	for applied := w.applied(ctx); applied != nil; {
		select {
		case <-applied:
			applied = nil
		case <-w.hostChanged: // a new firewall rule must not wait for a slow reconciler
			w.hostRead = false
			lastIndex := u.Index
			u = w.syncUnderlay(t, w.forwarding.follow(w.reconciler.Wanted), newLinks)
			switched = switched || u.Index != lastIndex
			time.Sleep(restTime)
		}
	}
	if ctx.Err() != nil {
		return
	}

	if switched {
		s = everything
	}
	start := time.Now()
	w.scheduleSweep(v)
	isSweepDue := w.swept < w.sweepEnd && start.After(w.nextRead)
	if s == periodic && isSweepDue {
		s = someNetworks
	}

	w.syncNetworks(t, v, s, u.Index != 0)
	if s >= someNetworks || w.isResyncDue {
		t.repairs += w.forwarding.repair()
		w.isResyncDue = false
	}
	if s >= someNetworks {
		w.nextRead = start.Add(min(readShare*time.Since(start), w.cfg.Sweep))
	}
	w.reconciler.CountDrift("fast path", t.repairs)

	if err := w.forwarding.renew(); err != nil {
		w.turnOff(err)
	}
	w.renewed = time.Now()
}

// applied returns a channel that is closed once the reconciler has applied the current desired
// state, or ctx is done.
func (w *worker) applied(ctx context.Context) <-chan struct{} {
	done, generation := make(chan struct{}), w.reconciler.Status().Set
	go func() {
		defer close(done)
		_ = w.reconciler.Wait(ctx, generation) // a failure shows up as a missing link
	}()
	return done
}

// scheduleSweep makes all networks due for verification periodically, and after the reconciler has
// changed the kernel, because it may have recreated a link.
func (w *worker) scheduleSweep(v view) {
	if ops := w.reconciler.Status().Ops; ops != w.ops || time.Now().After(w.nextSweep) {
		w.ops = ops
		w.nextSweep = dueIn(w.cfg.Sweep, max(len(w.cached.hops), len(v.want.Links)))
		w.sweepEnd = w.swept + len(v.networks)
	}
}

// load opens the objects if they are needed, and turns the fast path off if they are not or cannot
// be loaded.
func (w *worker) load(needed bool) {
	switch {
	case w.cfg.Object == nil:
		w.turnOff(errTurnedOff)
	case time.Now().Before(w.nextTry):
	case !needed:
		w.turnOff(errUnused)
	case w.objects == nil || !w.objects.arePinned():
		o, err := openObjects(w.cfg.Dir, w.cfg.Object, w.cfg.Without...)
		w.removed = w.removed && errors.Is(err, errNoFS)
		if err != nil {
			w.turnOff(err)
			return
		}
		w.objects, w.hostRead = o, false // the host was not followed while the fast path was off
		w.forwarding.use(o, nil)
	}
}

func (w *worker) turnOff(why error) {
	w.objects = nil
	w.forwarding.use(nil, why)
	if (Path{Off, why}).IsFault() && !errors.Is(why, errNoFS) {
		w.nextTry = time.Now().Add(retryTime)
	}
}

// remove detaches all programs and deletes the pins. Any program left behind has expired and does
// nothing.
func (w *worker) remove(t *attacher, v view) {
	err := t.detachUnderlays(0)
	for _, n := range v.networks {
		err = errors.Join(err, t.network(n, attached{}, false, true).err)
	}
	if err = errors.Join(err, os.RemoveAll(w.cfg.Dir)); err != nil {
		w.log.Debug("failed to remove the fast path", "err", err)
	}
	w.removed, w.underlayLink = true, 0
}

// syncNetworks attaches programs in the networks that have changed or are due for verification.
func (w *worker) syncNetworks(t *attacher, v view, s scope, secondStage bool) {
	all := slices.SortedFunc(maps.Values(v.networks), func(a, b *network) int {
		return cmp.Compare(a.vxlan.VNI, b.vxlan.VNI)
	})

	var found []*attached
	vnis := map[uint32]bool{}
	for i, n := range all {
		vnis[n.vxlan.VNI] = true
		before := cmp.Or(v.attached[n.ns], &attached{})
		verify := s == everything || s == someNetworks && (i+w.swept)%len(all) < sweptNetworks
		if !verify && w.isResyncDue && before.of == n {
			verify = !before.isComplete(secondStage) || !t.keepsTolerating(before)
		}
		if verify || before.of != n {
			found = append(found, t.network(n, *before, secondStage, verify))
		}
	}

	switch s {
	case someNetworks:
		w.swept += sweptNetworks
	case everything:
		w.sweepEnd = w.swept
	}
	w.forwarding.setAttached(found)

	if s == periodic {
		return
	}
	if err := w.objects.keepOnly(vnis); err != nil {
		w.log.Debug("failed to remove the programs of deleted networks", "err", err)
	}
}

// reportPath signals a change of the host's Path, and logs each fault once.
func (w *worker) reportPath() {
	path := w.Status().Host
	if path.String() == w.reported {
		return
	}

	w.reported = path.String()
	w.changed.Send()
	w.log.Debug("the fast path has changed", "path", path)
	if path.IsFault() && w.reported != w.warned {
		w.warned = w.reported
		w.log.Warn("failed to enable the fast path; overlay networks will be slower", "err", path.Reason)
	}
}
