package failing

import (
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

const (
	patience = 90 * time.Second // for the next attempt of a client that retries rarely
	maxWatch = 4 * time.Minute
	minRest  = time.Minute
	maxRest  = 4 * time.Minute // below streakLifetime, so that a lasting failure is seen again in time
)

// troubles counts the signs of failure in a round, by their kind. A health check that resets each of its
// connections must not hide that they begin to fail instead.
type troubles [4]uint64

// The kinds of troubles.
const (
	errored = iota
	timedOut
	aborted
	suspected // no TCP counter shows it
)

func (t troubles) any() bool { return t != troubles{} }

// watch decides when a workload is looked at closely. That slows it a little, so a watch begins only after a
// failure, and ends as soon as it has nothing to confirm.
type watch struct {
	began     time.Time // zero while it is closed
	hasOpened bool      // the workload has opened connections meanwhile, so a sampler has something to see
	peak      troubles  // the most troubles in one of its rounds
	sawRepeat bool      // a round that it has covered had troubles too

	rest        time.Duration // 0 if it has never been open
	restUntil   time.Time
	usual       troubles // the troubles in a round that need no new look
	hasSuspects bool
}

// findings is what a round has shown.
type findings struct {
	troubles  troubles
	suspects  []suspicion
	isBusy    bool // a sampler costs it much, and it would soon repeat a failure
	isWaiting bool // it needs a sampler, and has had none
	isCrowded bool
}

type suspicion struct {
	last                   time.Time
	isConfirmed, hasWorked bool
}

func (w *watch) isOpen() bool { return !w.began.IsZero() }

// count opens the watch if it has rested, or if the troubles have risen or, after a repair, fallen by half.
func (w *watch) count(now time.Time, t troubles, hasOpened bool) {
	if !w.isOpen() {
		hasRested := !now.Before(w.restUntil) && (t.any() || w.hasSuspects)
		if !hasRested && !w.isUnusual(t) {
			return
		}

		if now.Sub(w.restUntil) > maxRest {
			w.rest = 0
		}
		w.began, w.hasOpened, w.peak, w.sawRepeat = now, false, troubles{}, false
	}

	w.hasOpened = w.hasOpened || hasOpened
	for kind, n := range t {
		w.peak[kind] = max(w.peak[kind], n)
	}
}

func (w *watch) isUnusual(t troubles) bool {
	for kind, usual := range w.usual {
		isNew := usual == 0 && t[kind] > 0 && (w.rest <= minRest || kind == suspected)
		if isNew || t[kind] > usual+usual/2+2 || w.hasSuspects && 2*t[kind] < usual {
			return true
		}
	}
	return false
}

// observe closes the watch, unless it needs more evidence.
func (w *watch) observe(now time.Time, f findings) {
	hasLostSuspects := w.hasSuspects && len(f.suspects) == 0
	if w.hasSuspects = len(f.suspects) > 0; hasLostSuspects {
		w.rest = min(w.rest, minRest/2) // the look was not in vain
	}
	if !w.isOpen() || now.Equal(w.began) {
		return
	}
	w.sawRepeat = w.sawRepeat || f.troubles.any() && !f.isWaiting

	age := now.Sub(w.began)
	isUndecided := func(s suspicion) bool {
		if s.last.Before(w.began.Add(Interval)) {
			return age < patience && (s.hasWorked || !f.isCrowded)
		}
		return !s.isConfirmed && now.Sub(s.last) < patience && (s.hasWorked || !f.isCrowded || age <= badReadings*Interval)
	}
	mayRepeat := !w.sawRepeat && !w.hasSuspects && !f.isBusy && !f.isCrowded && age < patience
	if age < maxWatch && (f.isWaiting || mayRepeat || slices.ContainsFunc(f.suspects, isUndecided)) {
		return
	}

	w.rest = min(max(2*w.rest, minRest), maxRest)
	if slices.ContainsFunc(f.suspects, func(s suspicion) bool { return s.hasWorked }) {
		w.rest = minRest // its repair should show soon, even among other failures
	}

	// After a repair, the next failure must not pass for the usual ones.
	w.usual = troubles{}
	for kind, n := range f.troubles {
		if n > 0 {
			w.usual[kind] = (w.peak[kind] + n) / 2
		}
	}
	w.began, w.restUntil = time.Time{}, now.Add(w.rest)
}

const maxSurveyPause = time.Hour

// survey decides when a healthy workload's sockets are listed, which show its ports, and the destinations
// that it did not look up. The pauses double.
type survey struct {
	last       time.Time
	pause      time.Duration
	isWaiting  bool
	hasPending bool // it has resolved a new name since the last listing
}

func (s *survey) count(now time.Time, growth datapath.TCPCounters, hasNewNames bool) Urgency {
	s.hasPending = s.hasPending || hasNewNames
	pause := s.pause
	switch {
	case growth.Opened == 0 && growth.Established == 0 && !s.isWaiting:
		return Needless
	case s.hasPending:
		pause = min(pause, maxRest)
	case growth.Opened == 0 && !s.last.IsZero():
		pause = maxSurveyPause
	}

	if s.isWaiting = s.isWaiting || now.Sub(s.last) >= pause; s.isWaiting {
		return Routine
	}
	return Needless
}

func (s *survey) done(now time.Time) {
	*s = survey{last: now, pause: min(max(2*s.pause, 2*Interval), maxSurveyPause)}
}
