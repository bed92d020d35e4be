package failing

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	// restartPause is how long an absent workload may be about to restart. Docker waits for up to a minute.
	restartPause = 80 * time.Second
	maxAbsent    = 256

	maxQuestions      = 8 // in one round
	minExplanationAge = 30 * time.Second
	maxExplanationAge = 5 * time.Minute
)

// Detector follows the workloads of a node. It is not safe for concurrent use.
type Detector struct {
	memory    memory
	pruned    time.Time
	workloads map[string]*Workload // by name
	explained map[topic]explained
	// failedSince has the time of the first failure at each holder, which a client's restart does not renew.
	failedSince map[uint32]time.Time
	matched     map[destination]bool // the entries of problem.LabelRequired
}

// New returns a detector that continues from an earlier one's Known.
func New(now time.Time, saved []Known) *Detector {
	d := &Detector{workloads: map[string]*Workload{}, explained: map[topic]explained{}, failedSince: map[uint32]time.Time{}, pruned: now}
	for _, k := range saved {
		d.memory.add(&k)
	}
	d.memory.prune(now)
	return d
}

// Known returns what has worked.
func (d *Detector) Known() []Known { return d.memory.all() }

// KnownCount returns how many of Known are more than names that resolve.
func (d *Detector) KnownCount() (n int) {
	for _, known := range d.memory.byRole {
		for _, k := range known {
			if !k.OnlyResolved {
				n++
			}
		}
	}
	return n
}

// WorkloadNames returns the names in Known that belong to workloads or services.
func (d *Detector) WorkloadNames() map[string]bool {
	names := map[string]bool{}
	for _, known := range d.memory.byRole {
		for _, k := range known {
			if k.Holder != (Holder{}) {
				names[k.Name] = true
			}
		}
	}
	return names
}

// TakeChange says how Known has changed since the last call.
func (d *Detector) TakeChange() Change {
	change := d.memory.change
	d.memory.change = Unchanged
	return change
}

// presence follows the runs of a workload. One that exits whenever its database is missing has a new
// namespace for each attempt.
type presence struct {
	run       any // identifies the current one
	seen      time.Time
	restarted time.Time // zero if it never has
	isAbsent  bool
}

func (p presence) isGone() bool { return p.isAbsent }

// isReported reports whether the workload is running, or will probably run again.
func (p presence) isReported(now time.Time) bool {
	return !p.isAbsent || now.Sub(p.restarted) < restartPause
}

// Workload returns the state of a client that has existed in this round. run must be comparable, and
// differ for each of its namespaces.
func (d *Detector) Workload(now time.Time, c Client, run any) *Workload {
	w := d.workloads[c.Name]
	if w == nil {
		w = &Workload{memory: &d.memory, presence: presence{run: run}}
		d.workloads[c.Name] = w
	}

	if w.presence.run != run {
		isLoop := now.Sub(w.presence.restarted) <= streakLifetime
		w.presence.run, w.presence.restarted = run, now
		w.totals, w.watch, w.survey, w.server, w.unproven = datapath.TCPCounters{}, watch{}, survey{}, server{}, nil

		// A successor may have other settings, so only failed names of a restart loop carry over.
		// After a switchover, the remedy is to recreate the client without the name.
		maps.DeleteFunc(w.streaks, func(t target, _ *streak) bool { return t.port != 0 }) // first, because doesWithout reads them
		maps.DeleteFunc(w.streaks, func(_ target, s *streak) bool { return !isLoop && w.doesWithout(s) })
	}
	w.client, w.presence.seen, w.presence.isAbsent = c, now, false
	return w
}

// NoteExit says that the workload has exited during this round.
func (w *Workload) NoteExit() { w.presence.isAbsent = true }

// EndRound notes which workloads have gone, and forgets what is too old.
func (d *Detector) EndRound(now time.Time) {
	absent := 0
	for name, w := range d.workloads {
		if !w.presence.seen.Before(now) {
			continue
		}
		w.presence.isAbsent = true
		if absent++; len(w.streaks) == 0 || now.Sub(w.presence.seen) > restartPause || absent > maxAbsent {
			delete(d.workloads, name)
		}
	}

	if d.memory.count > maxKnown || now.Sub(d.pruned) > time.Hour {
		d.memory.prune(now)
		maps.DeleteFunc(d.failedSince, func(_ uint32, since time.Time) bool { return now.Sub(since) > time.Hour })
		d.pruned = now
	}
}

// topic is what one explanation covers. Replicas share it.
type topic struct {
	target
	role string
}

// symptom is what an explanation was given for.
type symptom struct {
	outcome    datapath.Outcome
	generation uint32
	hasHolder  bool
	spare      Holder
}

type explained struct {
	Explanation
	symptom
	at         time.Time
	isOutdated bool
}

// failure is a confirmed streak, with its client.
type failure struct {
	*streak
	of    *Workload
	known Known // zero if it has never worked
	place Place
	spare Holder
}

func (f failure) topic() topic { return topic{f.target, f.of.client.Role} }

func (f failure) symptom() symptom {
	return symptom{f.outcome, f.place.Generation, len(f.of.client.addrsOf(f.destination)) > 0, f.spare}
}

// failures returns the confirmed streaks, in a stable order.
func (d *Detector) failures(now time.Time) (all []failure) {
	for _, w := range d.workloads {
		if len(w.streaks) == 0 || !w.presence.isReported(now) {
			continue
		}
		for _, s := range w.suspects() {
			if s.readings < badReadings {
				continue
			}
			f := failure{streak: s, of: w}
			f.place, _ = w.client.Locate(s.addr)
			if k := w.known(s.destination); k != nil {
				f.known, f.spare = *k, w.spareOf(s, *k)
			}
			all = append(all, f)
		}
	}
	slices.SortFunc(all, func(a, b failure) int {
		return cmp.Or(compareTargets(a.target, b.target), b.last.Compare(a.last), cmp.Compare(a.of.client.Name, b.of.client.Name))
	})
	return all
}

// Explain renews the explanations that are due. ask answers a few questions in their order.
func (d *Detector) Explain(now time.Time, ask func([]Question) []Explanation) {
	var due []failure
	isCurrent := map[topic]bool{}
	for _, f := range d.failures(now) {
		if !isCurrent[f.topic()] && d.isDue(now, f) {
			due = append(due, f)
		}
		isCurrent[f.topic()] = true
		if g := f.place.Generation; g != 0 && d.failedSince[g].IsZero() && len(d.failedSince) < maxKnown {
			d.failedSince[g] = f.since
		}
	}
	maps.DeleteFunc(d.explained, func(t topic, _ explained) bool { return !isCurrent[t] })
	if len(due) == 0 {
		return
	}

	// What has worked comes first, unless it has an explanation already.
	rank := func(f failure) int {
		if _, isExplained := d.explained[f.topic()]; isExplained {
			return 2
		} else if f.known.Name == "" {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(due, func(a, b failure) int {
		return cmp.Or(rank(a)-rank(b), d.explained[a.topic()].at.Compare(d.explained[b.topic()].at))
	})
	due = due[:min(len(due), maxQuestions)]

	questions := make([]Question, len(due))
	for i, f := range due {
		questions[i] = f.question()
	}
	for i, e := range ask(questions) {
		d.accept(now, due[i], e)
	}
}

// isDue lets the explanation of a lasting failure age, because it costs requests to other nodes.
func (d *Detector) isDue(now time.Time, f failure) bool {
	e, isExplained := d.explained[f.topic()]
	maxAge := min(max(now.Sub(f.since)/4, minExplanationAge), maxExplanationAge)
	if e.isOutdated || e.symptom != f.symptom() {
		maxAge = 2 * Interval
	}
	return !isExplained || now.Sub(e.at) > maxAge-Interval/2
}

func (f failure) question() Question {
	q := Question{
		Client: f.of.client.network(f.network).Endpoint, Name: f.name, Outcome: f.outcome,
		IsDenied: f.isDenied, IsUnanswered: f.isUnanswered, Last: f.known.Holder, Spare: f.spare,
	}
	if f.addr.IsValid() {
		q.To = netip.AddrPortFrom(f.addr, f.port)
	}
	return q
}

// accept stores an explanation. If the cause has just gone, the last reading was partly before the repair,
// so the earlier explanation lasts a little longer. The failure is over if the client has not tried since.
func (d *Detector) accept(now time.Time, f failure, e Explanation) {
	if e.Cause == problem.CauseUnknown {
		e = f.completed(e)
	}

	isFault := func(c problem.Cause) bool { return c != "" && c != problem.CauseUnknown && c != problem.CauseOutside }
	earlier := d.explained[f.topic()]
	isRepaired := isFault(earlier.Cause) && !isFault(e.Cause)
	if isRepaired && f.last.Before(now) && !f.of.troubles().any() {
		delete(f.of.streaks, f.target)
	}

	next := explained{Explanation: e, symptom: f.symptom(), at: now}
	if isRepaired && !earlier.isOutdated {
		next.Explanation, next.isOutdated = earlier.Explanation, true
	}
	d.explained[f.topic()] = next
}

// completed adds what the failure itself shows to an explanation without a cause. A client that has exited
// cannot be inspected.
func (f failure) completed(e Explanation) Explanation {
	last := f.known.Holder
	switch {
	case f.of.client.network(f.network).Endpoint == "":
		e = Explanation{
			Cause:  problem.CauseUnknown,
			Reason: fmt.Sprintf("%s does not resolve, because the client is no longer in that network", f.name),
			Remedy: fmt.Sprintf("attach the client to network %s again, in its Compose file if it has one", f.network),
		}
	case !f.of.isInside(f.streak):
		e.Cause = problem.CauseOutside
	case f.port == 0 && last.Workload != "" && !f.symptom().hasHolder:
		e = Explanation{
			Cause:   problem.CauseNoHolder,
			Reason:  fmt.Sprintf("%s has no holder; it last ran as %s on %s", f.name, last.Workload, last.Node),
			Remedy:  "start it again on " + last.Node,
			Holders: []problem.Subject{problem.WorkloadOn(last.Workload, last.Node), problem.Node(last.Node)},
		}
		if f.spare.Workload != "" {
			e.Remedy = "remove it from the clients' configuration if " + f.spare.Workload + " has taken over"
		}
	}
	return e
}
