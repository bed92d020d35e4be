package pair

import (
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// docs/dev/decisions/0103-probe-the-data-path.md derives these numbers.
const (
	// InUseFor is how long a path is probed after traffic was seen on it.
	InUseFor = 10 * time.Second

	echoInDoubt = EchoTick
	echoInUse   = 250 * time.Millisecond
	echoSlowly  = time.Second

	silenceTime      = time.Second // without a reply, beyond the round trip
	firstSilenceTime = 1500 * time.Millisecond
	silenceEchoes    = 10
	longSilence      = 30 * time.Second // after which probes slow down
	relapseTime      = 10 * time.Second // a path that fails again this soon must prove itself

	maxEchoRoundTrip = 3 * time.Second
	maxOpenEchoes    = 128
)

// The loss score is a cumulative sum (CUSUM): a lost probe adds a penalty, and a reply subtracts 1.
const (
	lossPenalty      = 7  // the score rises above 1/8 loss
	lossyPenalty     = 14 // a lossy path's score falls below 1/15 loss
	lossyScore       = 63
	maxLossScore     = 100
	recoveringScore  = maxLossScore - 8
	maxCountedLosses = 3 // in a row, so that one short outage is not taken for lasting loss
)

// Evidence judges the data path to one peer, over one transport, from probes and their replies. The zero
// value is a path that nothing uses.
type Evidence struct {
	state     overlay.DataPathState
	since     time.Time
	recovered time.Time // when the last silence ended

	usedUntil      time.Time
	watched        bool
	referenceUntil time.Time // other paths are compared with it
	hurriedUntil   time.Time // such a comparison is undecided

	open      []echo // the latest probes, from the oldest that is not yet in the score
	nextSeq   uint32
	lastTry   time.Time
	roundTrip time.Duration // follows an increase at once, and a decrease slowly
	quiet     quietSpell

	unsentSince time.Time // when this node became unable to send probes; zero if it can

	score     int
	lostInRow int
	losing    bool      // the score has reached lossyScore, and not yet returned to 0; see CompareLoss
	lossBegan time.Time // when the score last rose from 0
	unproven  bool      // a silent path returns as lossy
	history   lossHistory
}

type echo struct {
	sent     time.Time
	answered bool
}

// quietSpell describes the probes since the last reply.
type quietSpell struct {
	start  time.Time
	echoes int
	// length omits the time in which this node sent nothing, so its own pauses are not blamed on the peer.
	length time.Duration
}

// NewEvidence returns the Evidence for a path with an estimated round-trip time, which may be 0.
func NewEvidence(roundTrip time.Duration) *Evidence {
	return &Evidence{roundTrip: min(roundTrip, maxEchoRoundTrip)}
}

// Verdict returns the path's state, which is empty at first, and when that began.
func (e *Evidence) Verdict() (overlay.DataPathState, time.Time) { return e.state, e.since }

// Use records that traffic was sent on the path.
func (e *Evidence) Use(now time.Time) { e.usedUntil = now.Add(InUseFor) }

// InUse reports whether the traffic so far keeps the path in use at a time.
func (e *Evidence) InUse(at time.Time) bool { return at.Before(e.usedUntil) }

// Watch sets whether the path is probed even without traffic.
func (e *Evidence) Watch(watched bool) { e.watched = watched }

// Needed reports whether the path must still be probed.
func (e *Evidence) Needed(now time.Time) bool {
	impaired := overlay.DataPath{State: e.state}.Impaired()
	return e.matters(now) || impaired || e.isMissing(now) || now.Before(e.referenceUntil)
}

// matters reports whether connections depend on the verdict.
func (e *Evidence) matters(now time.Time) bool { return e.watched || e.InUse(now) }

// Attempt returns which way to the peer the next probe should take: 0 for the one that replied last, and
// then a rising number. The others are tried only when their losses no longer add to the score.
func (e *Evidence) Attempt(now time.Time) int {
	if !e.isMissing(now) {
		return 0
	}
	return max(e.quiet.echoes+1-maxCountedLosses, 0)
}

// NextSeq returns the sequence number for the next probe.
func (e *Evidence) NextSeq() uint32 { return e.nextSeq }

// Sent records that the next probe was sent.
func (e *Evidence) Sent(now time.Time) {
	if e.quiet.echoes == 0 {
		e.quiet.start = now
	} else {
		e.quiet.length += min(now.Sub(e.lastTry), echoInUse)
	}
	if e.state != overlay.DataPathSilent && e.quiet.echoes >= silenceEchoes && e.quiet.length >= e.silenceLimit() {
		e.fallSilent()
	}

	e.quiet.echoes++
	e.nextSeq++
	e.lastTry, e.unsentSince = now, time.Time{}
	e.open = append(e.open[max(len(e.open)+1-maxOpenEchoes, 0):], echo{sent: now})
}

// Skip lets a probe's turn pass, because this node could not send it. That says nothing about the peer.
func (e *Evidence) Skip(now time.Time) {
	e.lastTry, e.open, e.quiet = now, nil, quietSpell{}
	if e.unsentSince.IsZero() {
		e.unsentSince = now
	}

	// The path may have recovered unseen, and connections are reset for the length of its silence.
	if e.state == overlay.DataPathSilent && now.Sub(e.unsentSince) >= silenceTime {
		e.since, e.unsentSince = now, now
	}
}

func (e *Evidence) silenceLimit() time.Duration {
	switch {
	case e.state == "": // the first probe may have to wait for a handshake
		return max(silenceTime+2*e.roundTrip, firstSilenceTime)
	case e.losing: // long runs of losses are to be expected
		return 2*silenceTime + e.roundTrip
	}
	return silenceTime + e.roundTrip
}

func (e *Evidence) fallSilent() {
	relapsed := !e.recovered.IsZero() && e.quiet.start.Sub(e.recovered) < relapseTime
	e.unproven = relapsed || e.state == overlay.DataPathLossy
	e.score = 0
	if e.losing = e.losing || relapsed; e.losing {
		e.score = maxLossScore
	}
	e.state, e.since = overlay.DataPathSilent, e.quiet.start
}

// Replied records the reply to a probe. It ignores duplicates.
func (e *Evidence) Replied(now time.Time, seq uint32) {
	age := e.nextSeq - seq
	if age == 0 || age > uint32(len(e.open)) {
		return
	}
	i := len(e.open) - int(age)
	if e.open[i].answered {
		return
	}

	e.open[i].answered = true
	e.quiet = quietSpell{}
	sample := min(now.Sub(e.open[i].sent), maxEchoRoundTrip)
	e.roundTrip = max(sample, (3*e.roundTrip+sample)/4)

	if e.state == overlay.DataPathSilent {
		e.recovered = now
	}
	if e.state == overlay.DataPathSilent || e.state == "" {
		e.open = e.open[i:] // the earlier probes say nothing about the path as it is now
		e.state, e.since, e.lossBegan = overlay.DataPathWorking, now, now
		if e.unproven {
			e.state = overlay.DataPathLossy
		}
	}
	e.settle(now)
}

// settle adds the probes whose fate is known to the score. A probe is lost only if it is overdue and a
// later one was answered, so neither a growing queue nor reordering counts as loss.
func (e *Evidence) settle(now time.Time) {
	for slices.ContainsFunc(e.open, func(p echo) bool { return p.answered }) {
		oldest := e.open[0]
		if !oldest.answered && now.Before(e.overdueAt(oldest.sent)) {
			break
		}
		e.open = e.open[1:]
		e.count(oldest)
	}

	switch {
	case !e.losing && e.score >= lossyScore:
		e.losing, e.score = true, maxLossScore
	case e.state == overlay.DataPathLossy && e.score == 0:
		e.state, e.since, e.losing, e.history = overlay.DataPathWorking, now, false, lossHistory{}
	case e.score == 0:
		e.losing = false
	}
}

func (e *Evidence) count(p echo) {
	if p.answered {
		e.history.add(p)
		e.score, e.lostInRow = max(e.score-1, 0), 0
		return
	}

	if e.score == 0 {
		e.lossBegan = p.sent
	}
	penalty := lossPenalty
	if e.losing {
		penalty = lossyPenalty
	}
	if e.lostInRow++; e.lostInRow <= maxCountedLosses {
		e.history.add(p)
		e.score = min(e.score+penalty, maxLossScore)
	}
}

func (e *Evidence) overdueAt(sent time.Time) time.Time {
	return sent.Add(e.roundTrip*3/2 + 2*EchoTick)
}

// isMissing reports whether a reply is overdue, and none has arrived since.
func (e *Evidence) isMissing(now time.Time) bool {
	return e.quiet.echoes > 0 && !now.Before(e.overdueAt(e.quiet.start))
}

// mayFallSilent reports whether an overdue reply would put the path in doubt.
func (e *Evidence) mayFallSilent() bool {
	if e.losing && e.state != overlay.DataPathSilent {
		return e.quiet.echoes > maxCountedLosses
	}
	return e.state != overlay.DataPathSilent && e.quiet.echoes > 0
}

// isUrgent reports whether the next probes decide if the path is silent.
func (e *Evidence) isUrgent(now time.Time) bool { return e.mayFallSilent() && e.isMissing(now) }

// interval returns the desired time between probes.
func (e *Evidence) interval(now time.Time) time.Duration {
	measuresLoss := e.state != overlay.DataPathSilent && e.score > 0 && e.score <= recoveringScore
	isCompared := e.state == overlay.DataPathWorking && (e.losing || now.Before(e.hurriedUntil))
	recentlySilent := e.state == overlay.DataPathSilent && now.Sub(e.since) < longSilence
	switch {
	case e.isUrgent(now), measuresLoss, isCompared:
		return echoInDoubt
	case e.InUse(now), recentlySilent, e.state == overlay.DataPathLossy:
		return echoInUse
	}
	return echoSlowly
}

// due returns when the next probe should be sent, unless a reply arrives first.
func (e *Evidence) due(now time.Time) time.Time {
	due := e.lastTry.Add(e.interval(now))
	if missed := e.overdueAt(e.quiet.start); e.mayFallSilent() && missed.After(now) && missed.Before(due) {
		return missed
	}
	return due
}
