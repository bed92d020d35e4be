package fastpath

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"os"
	"slices"
	"time"
)

// scope is how much a round looks at. Each includes those before it.
type scope int

const (
	newLinks     scope = iota
	theHost            // its firewall and routes
	someNetworks       // the programs of sweptNetworks of them, in turns, and the maps
	everything
)

const (
	sweptNetworks = 16
	retryTime     = time.Minute      // after the kernel has refused
	readShare     = 200              // one part of so many is spent on verifying
	longestPause  = 30 * time.Second // between two times, however long they take
	unknownLink   = -1
)

// worker is the part of the loop that its goroutine alone uses.
type worker struct {
	*Loop
	objects      *objects     // nil while the fast path is off
	removed      bool         // nothing of it is in the kernel
	underlayLink int32        // the index of the one that has the program, 0, or unknownLink
	nodes        []netip.Addr // for which the underlay was read
	swept        int          // networks so far
	nextTry      time.Time
	nextRead     time.Time // of programs and maps
	lastRepair   time.Time // by the reconciler
	told, warned string    // the host's path, and its last fault
}

// sawRepair says whether the reconciler has repaired something since the last call. Links may have
// other indexes then.
func (w *worker) sawRepair() bool {
	all := w.reconciler.Status().Repairs
	if len(all) == 0 || all[len(all)-1].Equal(w.lastRepair) {
		return false
	}
	w.lastRepair = all[len(all)-1]
	return true
}

// round brings the fast path to what is wanted once.
func (w *worker) round(ctx context.Context, s scope) {
	v := w.forwarding.follow(w.reconciler.Wanted)
	if v.want == nil {
		return
	}
	defer w.tell()
	if w.load(len(v.networks) > 0); w.objects == nil && w.removed {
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
	v = w.forwarding.follow(w.reconciler.Wanted) // without what other objects had
	u := w.keepUnderlay(t, v, s)
	if u.Index != v.underlay.Index {
		s = everything
	}
	// What stands in the reconciler's way shows as a missing link.
	if _ = w.reconciler.Wait(ctx, w.reconciler.Status().Set); ctx.Err() != nil {
		return
	}
	begun := time.Now()
	if s == someNetworks && begun.Before(w.nextRead) {
		s = theHost
	}
	if w.keepNetworks(t, v, s, u.Index != 0); s >= someNetworks {
		t.repairs += w.forwarding.repair()
		w.nextRead = begun.Add(min(readShare*time.Since(begun), longestPause))
	}
	w.reconciler.CountDrift("fast path", t.repairs)
	if err := w.forwarding.renew(); err != nil {
		w.turnOff(err)
	}
}

// load has the objects open if they are needed and can be had.
func (w *worker) load(needed bool) {
	switch {
	case w.cfg.Object == nil:
		w.turnOff(errTurnedOff)
	case time.Now().Before(w.nextTry):
	case !needed:
		w.turnOff(errUnused)
	case w.objects == nil || !w.objects.arePinned():
		o, err := openObjects(w.cfg.Dir, w.cfg.Object)
		w.removed = w.removed && errors.Is(err, errNoFS)
		if err != nil {
			w.turnOff(err)
			return
		}
		w.objects = o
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

// remove takes all programs and pins away. A program that stays has expired, and does nothing.
func (w *worker) remove(t *attacher, v view) {
	err := t.leaveUnderlays(0)
	for _, n := range v.networks {
		err = errors.Join(err, t.network(n, attached{}, false, true).err)
	}
	if err = errors.Join(err, os.RemoveAll(w.cfg.Dir)); err != nil {
		w.log.Debug("remove the fast path", "err", err)
	}
	w.removed, w.underlayLink = true, 0
}

// keepUnderlay finds out whether the host can be on the second stage, and puts it there or not.
func (w *worker) keepUnderlay(t *attacher, v view, s scope) underlay {
	local, nodes := tunnelEnds(v.want, v.networks)
	if s < theHost && local.IsValid() && local == v.underlay.local && slices.Equal(nodes, w.nodes) {
		return v.underlay
	}
	u, err := underlay{local: local}, errNoUplinks
	if local.IsValid() {
		u.Underlay, err = w.host.Underlay(local, nodes)
	}
	if err == nil {
		err = t.underlay(u, v.underlay.Index)
	}
	if err != nil {
		u = underlay{local: local, obstacle: err}
	}
	w.nodes = nodes
	w.forwarding.setUnderlay(u)
	if u.Index != w.underlayLink && t.leaveUnderlays(u.Index) == nil {
		w.underlayLink = u.Index
	}
	return u
}

// keepNetworks attaches to the links of networks that have changed, or whose turn it is.
func (w *worker) keepNetworks(t *attacher, v view, s scope, secondStage bool) {
	all := slices.SortedFunc(maps.Values(v.networks), func(a, b *network) int {
		return cmp.Compare(a.vxlan.VNI, b.vxlan.VNI)
	})
	var found []*attached
	vnis := map[uint32]bool{}
	for i, n := range all {
		vnis[n.vxlan.VNI] = true
		before := cmp.Or(v.attached[n.ns], &attached{})
		verify := s == everything || s == someNetworks && (i+w.swept)%len(all) < sweptNetworks
		if verify || before.of != n {
			found = append(found, t.network(n, *before, secondStage, verify))
		}
	}
	if s == someNetworks {
		w.swept += sweptNetworks
	}
	w.forwarding.setAttached(found)
	if err := w.objects.keepOnly(vnis); err != nil {
		w.log.Debug("remove the programs of networks that have gone", "err", err)
	}
}

// tell says that the host's path has changed, and logs a fault once.
func (w *worker) tell() {
	path := w.Status().Host
	if path.String() == w.told {
		return
	}
	w.told = path.String()
	w.changed.Send()
	w.log.Debug("the fast path has changed", "path", path)
	if path.IsFault() && w.told != w.warned {
		w.warned = w.told
		w.log.Warn("overlays go without the fast path, and are slower", "err", path.Reason)
	}
}
