//go:build linux

package resolver

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// corrector is the state of the goroutine that keeps the kernel's corrections current, so that they are in
// place whenever the daemon ends (decision 114).
type corrector struct {
	table     *zone.Table // of the last pass
	isRunning bool
	isClosed  bool
}

// startCorrecting updates the corrections in the background. One change can affect every container, and an
// attach must not wait for that. The caller holds mu.
func (r *Resolver) startCorrecting() {
	if !r.corrector.isRunning && r.corrector.table != r.table.Load() {
		r.corrector.isRunning = true
		go r.correctAll()
	}
}

// correctAll runs until the corrections match the latest table. It releases mu between containers.
func (r *Resolver) correctAll() {
	r.mu.Lock()
	defer r.mu.Unlock()

	for !r.corrector.isClosed && r.corrector.table != r.table.Load() {
		r.corrector.table = r.table.Load()
		r.updateStandby(r.corrector.table)
		for _, id := range slices.Collect(maps.Keys(r.listeners)) {
			r.mu.Unlock()
			r.mu.Lock()
			if l := r.listeners[id]; l != nil && !r.corrector.isClosed {
				r.correct(l)
			}
		}
	}
	r.corrector.isRunning = false
}

// finishCorrecting writes the last corrections before the sockets close. The caller holds mu.
func (r *Resolver) finishCorrecting() {
	r.corrector.isClosed = true
	for _, l := range r.listeners {
		r.correct(l)
	}
}

// correct writes a listener's corrections if they have changed. The caller holds mu.
func (r *Resolver) correct(l *listener) {
	rd := l.redirect
	isInstalled := rd != nil && !rd.due.IsZero()
	if !isInstalled || !rd.setCorrections(r.table.Load()) {
		return
	}
	if rd.refusal != nil {
		rd.generation = 0 // the next check tries these instead
		return
	}
	if err := r.cfg.Kernel.UpdateCorrections(rd.ns, l.redirectRule()); err != nil {
		rd.due = time.Time{} // maintainRedirect retries, and reports the error
	}
}

func (rd *redirect) setCorrections(t *zone.Table) (changed bool) {
	client := t.ClientIn(rd.ns)
	if client == nil || rd.fallback == nft.NoFallback {
		return false
	}

	before := rd.corrections
	rd.corrections = correctionsFor(client)
	return !reflect.DeepEqual(before, rd.corrections)
}

func correctionsFor(client *zone.Client) (all []nft.Correction) {
	for _, c := range client.Corrections() {
		all = append(all, nft.Correction(c))
	}
	return all
}
