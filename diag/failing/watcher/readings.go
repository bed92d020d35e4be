//go:build linux

package watcher

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay/observed"
)

const (
	maxSamplers = 16
	maxListings = 8 // in one round; each walks the host's table of connections
	// portlessRounds is how rarely a workload is read if no port shows that it has sent something.
	portlessRounds = 3
)

// reading is the state of an active workload during a round.
type reading struct {
	client
	failing.Reading
	workload *failing.Workload
	listing  failing.Urgency
}

type sampler struct {
	hostinfo.AttemptSampler
	run run
}

// count reads the cheap sources, and returns the workloads that have been active.
func (w *Watcher) count(now time.Time) (active []*reading) {
	lookups, gone := w.takeLookups()
	refusals, denials := w.TakeRefusals(), w.DeniedClients(w.lastRound)
	sent := w.SentPackets(w.clients.endpoints)
	isPortlessDue := now.Unix()/int64(failing.Interval.Seconds())%portlessRounds == 0

	for name, c := range w.clients.byName {
		workload := w.detector.Workload(now, c.Client, c.run)
		signs := failing.Signs{Lookups: lookups[name], Denials: denials[name]}
		for _, a := range refusals[c.run.ns] {
			signs.Refusals += a.Count
		}

		hasSent, isUnknown := c.hasSent(w.clients.sent, sent)
		hasSigns := len(signs.Lookups) > 0 || signs.Refusals > 0
		if !hasSent && !hasSigns && !workload.IsUnsettled() && !(isUnknown && (isPortlessDue || w.lastRound.IsZero())) {
			continue
		}
		totals, err := w.Kernel.TCPCounters(c.run.ns)
		if err != nil {
			w.noteFailure(name, err)
			continue
		}

		if w.lastRound.IsZero() {
			workload.Baseline(totals)
		}
		r := &reading{client: c, workload: workload, listing: workload.Count(now, totals, signs)}
		r.Lookups, r.Attempts = signs.Lookups, refusals[c.run.ns]
		active = append(active, r)
	}
	w.clients.sent = sent

	for name, c := range gone {
		r := &reading{client: c, workload: w.detector.Workload(now, c.Client, c.run)}
		r.Lookups = lookups[name]
		r.workload.NoteExit()
		r.workload.Count(now, datapath.TCPCounters{}, failing.Signs{Lookups: r.Lookups})
		active = append(active, r)
	}
	return active
}

// takeLookups returns the lookups by workload, and those of their workloads that have exited since.
func (w *Watcher) takeLookups() (map[string][]observed.Lookups, map[string]client) {
	byName, gone := map[string][]observed.Lookups{}, map[string]client{}
	for zc, lookups := range w.TakeLookups() {
		name := zc.Endpoints[0].Workload
		byName[name] = append(byName[name], lookups...)
		if _, isPresent := w.clients.byName[name]; isPresent {
			continue
		}
		if c, isWatched := w.clients.describe(zc, "", w.Config); isWatched {
			gone[name] = c
		}
	}
	return byName, gone
}

// noteFailure reports a namespace that cannot be read, unless its workload has just exited.
func (w *Watcher) noteFailure(workload string, err error) {
	if datapath.FaultOf(err) != datapath.NoNamespace {
		lasting.Record(w.Log, failing.Interval, "failed to watch a workload's connections; retrying", "workload", workload, "err", err)
	}
}

// listSockets lists the sockets of the workloads that need it most. The order of a map lets equals take turns.
func (w *Watcher) listSockets(active []*reading) {
	slices.SortStableFunc(active, func(a, b *reading) int { return cmp.Compare(b.listing, a.listing) })
	for _, r := range active[:min(len(active), maxListings)] {
		if r.listing == failing.Needless {
			return
		}
		var err error
		if r.Sockets, err = w.Kernel.TCPSockets(r.run.ns); err != nil {
			w.noteFailure(r.Name, err)
		}
		r.IsListed = true
	}
}

func (w *Watcher) observe(now time.Time, active []*reading) {
	broken := map[datapath.NS]bool{}
	for _, r := range active {
		if s, isOpen := w.samplers[r.run.ns]; isOpen && s.run == r.run {
			attempts, err := s.Drain()
			r.Attempts, r.IsSampled, broken[r.run.ns] = append(r.Attempts, attempts...), err == nil, err != nil
		}
		r.IsCrowded = len(w.samplers) >= maxSamplers
		r.workload.Observe(now, r.Reading)
	}
	w.closeSamplers(func(ns datapath.NS, _ sampler) bool { return broken[ns] })
}

// assignSamplers gives the samplers to the workloads that need them most. Among equals, they stay where they are.
func (w *Watcher) assignSamplers(active []*reading) {
	ranks := map[*reading]int{}
	for _, r := range active {
		if urgency := r.workload.NeedsSampler(); urgency > failing.Needless {
			if ranks[r] = 2 * int(urgency); r.IsSampled {
				ranks[r]++
			}
		}
	}
	chosen := slices.SortedFunc(maps.Keys(ranks), func(a, b *reading) int { return ranks[b] - ranks[a] })
	chosen = chosen[:min(len(chosen), maxSamplers)]

	w.closeSamplers(func(_ datapath.NS, s sampler) bool {
		return !slices.ContainsFunc(chosen, func(r *reading) bool { return r.run == s.run })
	})
	for _, r := range chosen {
		if _, isOpen := w.samplers[r.run.ns]; isOpen {
			continue
		}
		s, err := w.Kernel.SampleAttempts(r.run.ns)
		if err != nil {
			w.noteFailure(r.Name, err)
			continue
		}
		w.samplers[r.run.ns] = sampler{s, r.run}
	}
}

func (w *Watcher) closeSamplers(isObsolete func(datapath.NS, sampler) bool) {
	for ns, s := range w.samplers {
		if isObsolete(ns, s) {
			_ = s.Close() // it has only read
			delete(w.samplers, ns)
		}
	}
}
