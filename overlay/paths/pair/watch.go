package pair

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// While a route is not settled, its checks repeat with exponential backoff.
const (
	minRetry = time.Second
	maxRetry = 10 * time.Second // or a second for each watched peer, if that is longer
	recheck  = 5 * time.Minute  // for a settled route that is not the assumed one
)

// Doubt is a set of reasons to check a route.
type Doubt uint8

const (
	NoReply       Doubt = 1 << iota // a ping or a connection failed
	NoConnection                    // nothing, or another identity, responded to a connection attempt
	News                            // something shows that another route may work
	NewsIfWatched                   // the same, but of no interest for an assumed route that works
)

func (why Doubt) apply(s *State) {
	if why == NewsIfWatched {
		if s.watch == nil {
			return
		}
		why = News
	}
	if s.watch == nil {
		s.watch = &watch{State: s, retry: minRetry, until: s.now}
	}
	s.watch.doubts |= why
}

// outcome says when a route needs its next check.
type outcome int

const (
	assumed    outcome = iota // never: the assumed route is as good as any
	settled                   // rarely: the route works, and is the best that can be expected
	detoured                  // soon: the route works, but the direct path may return
	unanswered                // soon: the peer responds nowhere
)

// phase is the position of a watch in its cycle.
type phase int

const (
	waiting  phase = iota // for its time, or for a reason to expect another outcome
	queued                // for its turn
	checking              // see check
	resting               // doubts can arrive at any rate, so they never shorten this
)

// watch repeats the checks of a route that is in doubt, or is not the assumed one.
type watch struct {
	*State

	phase        phase
	until        time.Time // the end of waiting or resting
	doubts       Doubt     // since the last check began
	before       Route     // when it began
	last         outcome
	retry        time.Duration
	longestRetry time.Duration

	host, hint   name
	round        *round // nil unless addresses are being probed
	best         Result // of the last round
	probed       bool   // best is valid
	probedRecord bool   // that round included the addresses in the peer's record

	silentSince time.Time // since when no host has responded; zero if one has
	relayChosen time.Time
	badRelays   []overlay.NodeID // they pass gossip packets, but did not work as relays
}

// AwaitTurn asks for permission to check the route. Its result is the number of watched peers.
type AwaitTurn struct{ request[int] }

// EndTurn reports that the check has ended.
type EndTurn struct{ action }

// IsWatched reports whether the route is checked from time to time.
func (s *State) IsWatched() bool { return s.watch != nil }

func (w *watch) advance() {
	if w.round != nil {
		w.round.advance()
	}

	if w.phase == resting && w.hasPassed(w.until) {
		if w.last == assumed && w.doubts == 0 {
			w.State.watch = nil
			return
		}
		w.phase, w.until = waiting, w.now.Add(w.nextPause())
	}
	if w.phase != waiting {
		return
	}

	wakers := News
	if w.last != unanswered { // a peer that is down fails all the time
		wakers |= NoReply | NoConnection
	}
	if w.doubts&wakers != 0 || w.hasPassed(w.until) {
		w.queue(false)
	} else if w.hasPassed(w.nextLookup()) {
		w.lookUpNames()
	}
}

func (w *watch) deadline() time.Time {
	switch {
	case w.round != nil:
		return Earliest(w.round.namesDue, w.round.choiceDue)
	case w.phase == waiting:
		return Earliest(w.until, w.nextLookup())
	case w.phase == resting:
		return w.until
	}
	return time.Time{}
}

// nextPause returns how long to wait after resting.
func (w *watch) nextPause() time.Duration {
	changed := w.Route != w.before
	if changed || w.last <= settled {
		w.retry = minRetry
	}

	pause := w.retry - minRetry
	if w.last == settled && !changed {
		pause = recheck
	}
	w.retry = min(2*w.retry, w.longestRetry)
	return pause
}

// queue begins a check at the peer's turn.
func (w *watch) queue(confirms bool) {
	w.phase = queued
	w.do(AwaitTurn{then(func(watched int) {
		// This keeps a node at about one check a second, however many peers it has lost.
		w.longestRetry = max(maxRetry, time.Duration(watched)*time.Second)

		c := &check{watch: w, why: w.doubts, confirms: confirms, failingSince: Earliest(w.silentSince, w.now)}
		w.phase, w.before = checking, w.Route
		w.doubts, w.silentSince = 0, time.Time{}
		c.begin()
	})})
}

// finish ends a check.
func (w *watch) finish(result outcome) {
	w.do(EndTurn{})
	w.phase, w.until, w.last = resting, w.now.Add(minRetry), result
}
