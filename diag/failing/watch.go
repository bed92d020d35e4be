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

// watch decides when a workload is looked at closely. That slows it a little, so a watch begins only after a
// failure, and ends as soon as it has nothing to confirm.
type watch struct {
	began     time.Time // zero while it is closed
	hasOpened bool      // the workload has opened connections meanwhile, so a sampler has something to see
	peak      uint64    // the most troubles in one of its rounds
	sawRepeat bool      // a round that it has covered had troubles too

	rest        time.Duration // 0 if it has never been open
	restUntil   time.Time
	usual       uint64 // the troubles in a round that need no new look
	hasSuspects bool
}

// findings is what a round has shown.
type findings struct {
	troubles  uint64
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
func (w *watch) count(now time.Time, troubles uint64, hasOpened bool) {
	if !w.isOpen() {
		hasRested := !now.Before(w.restUntil) && (troubles > 0 || w.hasSuspects)
		hasRisen := troubles > w.usual+w.usual/2+2 || w.usual == 0 && w.rest <= minRest && troubles > 0
		hasFallen := w.hasSuspects && 2*troubles < w.usual
		if !hasRested && !hasRisen && !hasFallen {
			return
		}

		if now.Sub(w.restUntil) > maxRest {
			w.rest = 0
		}
		w.began, w.hasOpened, w.peak, w.sawRepeat = now, false, 0, false
	}
	w.hasOpened, w.peak = w.hasOpened || hasOpened, max(w.peak, troubles)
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
	w.sawRepeat = w.sawRepeat || f.troubles > 0 && !f.isWaiting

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
	w.usual = f.troubles
	if f.troubles > 0 {
		w.usual = (w.peak + f.troubles) / 2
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
