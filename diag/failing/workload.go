package failing

import (
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/observed"
)

// Workload follows one local workload, also across its restarts. In each round in which it was active, its
// owner calls Count and then Observe.
type Workload struct {
	client Client
	memory *memory

	presence presence
	totals   datapath.TCPCounters
	growth   datapath.TCPCounters // in this round, except Established
	signs    Signs                // of this round
	watch    watch
	survey   survey
	server   server

	answers map[netip.Addr]answer
	streaks map[target]*streak
	working map[target]time.Time
	// orphans are the addresses that it may still use, and that their holder has left. isLeftBehind is set in
	// the round that finds a new one.
	orphans      []netip.Addr
	isLeftBehind bool
	// unproven has the new names of the last round, whose connections may have been too young to fail.
	unproven []observed.Lookups
}

// Signs are the failures that move no TCP counter.
type Signs struct {
	Lookups  []observed.Lookups
	Refusals int // by the socket balancer
	Denials  int // by a policy
}

// Reading is what has been observed of a workload since the last one.
type Reading struct {
	Lookups  []observed.Lookups
	Attempts []datapath.Attempts
	// Sockets is set if IsListed is.
	Sockets  []datapath.TCPSocket
	IsListed bool
	// IsSampled is set if a sampler has been open, and IsCrowded if other workloads wait for one.
	IsSampled, IsCrowded bool
}

// Urgency says how much a workload needs a sampler or a listing of its sockets, of which a node allows few.
type Urgency int

// The urgencies, the lowest first.
const (
	Needless Urgency = iota
	Routine
	Suspected
	Pressing // something that has worked is failing
)

// Baseline sets the counters of a workload that is older than the daemon, so that its past does not count.
func (w *Workload) Baseline(totals datapath.TCPCounters) { w.totals = totals }

// IsUnsettled reports whether the workload must be read even if it has sent nothing.
func (w *Workload) IsUnsettled() bool {
	return w.watch.isOpen() || len(w.streaks) > 0 || w.server.isSuspected || w.survey.isWaiting || len(w.unproven) > 0
}

// Count takes the cheap observations, and returns how much the workload's sockets need to be listed.
func (w *Workload) Count(now time.Time, totals datapath.TCPCounters, signs Signs) Urgency {
	grown := func(before, after uint64) uint64 { return after - min(before, after) }
	w.growth = datapath.TCPCounters{
		Opened: grown(w.totals.Opened, totals.Opened), Accepted: grown(w.totals.Accepted, totals.Accepted),
		Failures: grown(w.totals.Failures, totals.Failures), Timeouts: grown(w.totals.Timeouts, totals.Timeouts),
		Received: grown(w.totals.Received, totals.Received), SentData: grown(w.totals.SentData, totals.SentData),
		Aborts: grown(w.totals.Aborts, totals.Aborts), Established: totals.Established,
	}
	w.totals, w.signs = totals, signs
	w.noteAnswers(now, signs.Lookups)
	w.isLeftBehind = w.growth.Opened > 0 && w.noteOrphans()

	w.watch.count(now, w.troubles(), w.growth.Opened > 0)
	urgency := max(w.survey.count(now, w.growth, slices.ContainsFunc(signs.Lookups, w.isNew)), w.server.count(now, totals, w.growth))

	// Only the sockets show connections that hang, and a pool that works.
	mayHang := w.growth.Timeouts > 0 || len(w.streaks) > 0 && totals.Established > 0
	if w.watch.isOpen() && mayHang {
		return max(urgency, w.urgency())
	}
	return urgency
}

// troubles counts the signs of failure in this round.
func (w *Workload) troubles() (t troubles) {
	g := w.growth
	t[timedOut], t[aborted] = g.Timeouts, g.Aborts
	t[errored] = g.Failures - min(g.Failures, g.Timeouts+g.Aborts)

	// A client that gives up within a second causes no timeout.
	t[suspected] = uint64(w.signs.Refusals+w.signs.Denials) + g.Opened - min(g.Opened, g.Received)
	if w.isLeftBehind || g.Opened > 0 && slices.ContainsFunc(w.signs.Lookups, w.lacksPort) {
		t[suspected]++
	}
	for _, l := range w.signs.Lookups {
		if l.Failed == 0 {
			continue
		}
		if _, counts := w.failedName(l, w.signs.Lookups); counts {
			t[suspected] += uint64(l.Failed)
		}
	}
	return t
}

// lacksPort reports whether a name is required with a port, and only a sampler can show which one is in use.
func (w *Workload) lacksPort(l observed.Lookups) bool {
	if len(l.Addrs) == 0 || !slices.ContainsFunc(w.client.Networks, func(n Network) bool { return len(n.Required) > 0 }) {
		return false
	}
	d := w.resolved(l.Name, l.Addrs[0])
	k := w.known(d)
	return k != nil && len(k.Ports) == 0 && k.Holder.Service == "" &&
		w.client.needOf(target{destination: d}, l.Addrs[0], k.Holder != Holder{}) == requiredPort
}

// isNew reports whether a name has an address, and no connection to it is known to have worked.
func (w *Workload) isNew(l observed.Lookups) bool {
	if len(l.Addrs) == 0 {
		return false
	}
	k := w.known(w.resolved(l.Name, l.Addrs[0]))
	return k == nil || k.OnlyResolved
}

func (w *Workload) urgency() Urgency {
	isNews := func(s *streak) bool { return s.readings < badReadings && w.known(s.destination) != nil }
	switch suspects := w.suspects(); {
	case slices.ContainsFunc(suspects, isNews):
		return Pressing
	case w.watch.rest > 0: // it has been looked at before
		return Routine
	}
	return Suspected
}

// NeedsSampler returns how much the workload's handshakes need to be sampled until the next round.
func (w *Workload) NeedsSampler() Urgency {
	if !w.watch.isOpen() || !w.watch.hasOpened || w.presence.isGone() {
		return Needless
	}
	return w.urgency()
}

// Observe takes the round's other observations.
func (w *Workload) Observe(now time.Time, r Reading) {
	hasConnections := w.growth.Opened > 0 || w.growth.Established > 0
	isCalm := !w.troubles().any()
	isClean := isCalm && hasConnections && !r.IsSampled

	// Failures say nothing without the successes beside them.
	if isComplete := r.IsSampled || isCalm || w.growth.Opened == 0; isComplete {
		w.advance(now, w.gather(r))
	} else {
		w.advance(now, w.gather(Reading{Lookups: r.Lookups}))
	}
	if isClean {
		w.endRepaired(r.Lookups)
	}

	w.learnNames(now, r, isCalm, isClean)
	w.learnPeers(now, r)

	if r.IsListed {
		w.survey.done(now)
		w.server.observe(now, r.Sockets, w.client)
	}
	w.watch.observe(now, w.findings(r))
}

// endRepaired ends the streaks of the names that a client has resolved, and then used without any failure.
func (w *Workload) endRepaired(lookups []observed.Lookups) {
	for t := range w.streaks {
		isUsed := func(l observed.Lookups) bool {
			return len(l.Addrs) > 0 && w.resolved(l.Name, l.Addrs[0]) == t.destination
		}
		if w.growth.Opened > 0 && slices.ContainsFunc(lookups, isUsed) {
			delete(w.streaks, t)
		}
	}
}

// findings summarizes a reading for the watch.
func (w *Workload) findings(r Reading) findings {
	const busySegments = 1000
	f := findings{
		isWaiting: w.watch.hasOpened && !r.IsSampled, isCrowded: r.IsCrowded,
		troubles: w.troubles(), isBusy: w.growth.Received > busySegments,
	}
	for _, s := range w.suspects() {
		hasWorked := w.known(s.destination) != nil
		f.suspects = append(f.suspects, suspicion{last: s.last, isConfirmed: s.readings >= badReadings, hasWorked: hasWorked})
	}
	return f
}
