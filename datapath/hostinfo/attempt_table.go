package hostinfo

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

const (
	patience  = 2 * time.Second // for an answer
	slowAfter = time.Second     // the first retransmission of a SYN
	// An attempt is remembered after it was counted: until Linux has stopped repeating its SYN, or until
	// a client with a usual timeout has abandoned the connection.
	retransmitsFor, abandonsWithin = 135 * time.Second, 15 * time.Second

	maxRemembered   = 4096
	maxDestinations = 256 // of one drain
	// firstTracePort is the lowest source port of `heddle trace`.
	firstTracePort = 61000
)

// attemptTable matches the packets of handshakes, and counts the outcomes.
type attemptTable struct {
	attempts map[ends]*attempt
	lastGap  gap
	wasSlow  map[netip.AddrPort]bool // the destinations with slow connections in the last count
}

type attempt struct {
	began     time.Time
	sequence  uint32
	weight    int              // how many attempts it stands for
	outcome   datapath.Outcome // Unanswered until there is an answer
	isCounted bool             // or must not be
}

// reading is what a drain has found.
type reading struct {
	packets []handshakePacket
	under   thinning
	own     []netip.Addr // the workload's addresses
	at      time.Time    // the packets include all earlier answers, except for those in the gap
	gap     gap
}

// gap is a period in which answers were lost.
type gap struct{ from, until time.Time }

func (g gap) mayHideAnswerTo(a *attempt) bool {
	return a.began.Before(g.until) && g.from.Sub(a.began) < patience
}

// update returns the attempts that have ended since the last call. It reorders the packets.
func (t *attemptTable) update(r reading) []datapath.Attempts {
	t.add(r.packets, r.under, r.own)

	// An attempt whose answer may have been lost proves nothing. A retransmission starts it again. The last
	// gap still matters for SYNs that were sent while their queue was being read.
	maps.DeleteFunc(t.attempts, func(key ends, a *attempt) bool {
		isWaiting := a.outcome == datapath.Unanswered && !a.isCounted
		return isWaiting && (r.gap.mayHideAnswerTo(a) || t.lastGap.mayHideAnswerTo(a) || !r.under.keeps(key))
	})
	t.lastGap = r.gap
	return t.count(r.at)
}

func (t *attemptTable) add(packets []handshakePacket, under thinning, own []netip.Addr) {
	if t.attempts == nil {
		t.attempts = map[ends]*attempt{}
	}

	// Timestamps cannot order them, because the kernel takes a moment to start setting any.
	slices.SortStableFunc(packets, func(a, b handshakePacket) int { return cmp.Compare(a.step, b.step) })
	for _, p := range packets {
		a := t.attempts[p.ends]
		isToOthers := slices.Contains(own, p.local.Addr()) && !slices.Contains(own, p.peer.Addr()) && !p.peer.Addr().IsLoopback()
		isNew := isToOthers && (a == nil || a.isCounted && a.sequence != p.sequence)
		switch {
		case p.step == opens && isNew:
			t.begin(p, under.oneIn(p.peer))
		case p.isLoopback && (p.step == refuses || p.step == rejects) && isNew:
			// A rule or a missing neighbor has kept the SYN off the wire. A RST does not quote it, so
			// only the port shows a probe.
			weight := 1
			if isReset := p.sequence == 0; isReset {
				weight, p.isProbe = under.oneIn(p.peer), p.local.Port() >= firstTracePort
			}
			t.begin(p, weight).advance(p)
		case a != nil:
			a.advance(p)
		}
	}
}

func (t *attemptTable) begin(p handshakePacket, weight int) *attempt {
	a := &attempt{began: p.at, sequence: p.sequence, weight: weight, outcome: datapath.Unanswered}
	if p.isProbe || p.peer.Port() == ProbePort {
		a.weight = 0
	}
	t.attempts[p.ends] = a
	return a
}

// advance applies a later packet. An attempt that turns out to be slow is counted once more.
func (a *attempt) advance(p handshakePacket) {
	isLate, isWaiting := p.at.Sub(a.began) >= slowAfter, a.outcome == datapath.Unanswered
	switch {
	case isLate && (p.step == accepts && isWaiting || p.step == abandons && a.outcome == datapath.Connected):
		a.outcome, a.isCounted = datapath.Slow, false
	case p.step == accepts && isWaiting:
		a.outcome = datapath.Connected
	case p.step == refuses && isWaiting:
		a.outcome = datapath.Refused
	case p.step == rejects && isWaiting:
		a.outcome = datapath.Unreachable
	}
}

func (t *attemptTable) count(now time.Time) []datapath.Attempts {
	isSlow := map[netip.AddrPort]bool{}
	for key, a := range t.attempts {
		if a.outcome == datapath.Slow && !a.isCounted {
			isSlow[key.peer] = true
		}
	}

	counts := map[datapath.Attempts]int{}
	for key, a := range t.attempts {
		// Where connections stall, a completed handshake is not yet a success.
		mayStall := a.outcome == datapath.Connected && (isSlow[key.peer] || t.wasSlow[key.peer])
		age := now.Sub(a.began)
		isPending := a.outcome == datapath.Unanswered && age < patience || mayStall && age < abandonsWithin/2
		if !a.isCounted && !isPending {
			a.isCounted = true
			counts[datapath.Attempts{To: key.peer, Outcome: a.outcome}] += a.weight
		}
	}

	t.wasSlow = isSlow
	t.forget(now)
	return mostRepeated(counts)
}

// forget removes the counted attempts to which no more packets can belong, or all if there are too many.
func (t *attemptTable) forget(now time.Time) {
	isFull := len(t.attempts) > maxRemembered
	maps.DeleteFunc(t.attempts, func(_ ends, a *attempt) bool {
		lifetime := abandonsWithin
		if a.outcome == datapath.Unanswered {
			lifetime = retransmitsFor
		}
		return a.isCounted && (isFull || a.outcome == datapath.Refused || now.Sub(a.began) > lifetime)
	})
}

// mostRepeated returns the counts of the destinations with the most attempts.
func mostRepeated(counts map[datapath.Attempts]int) (all []datapath.Attempts) {
	totals := map[netip.AddrPort]int{}
	for row, count := range counts {
		if row.Count = count; count > 0 {
			totals[row.To] += count
			all = append(all, row)
		}
	}
	slices.SortFunc(all, func(a, b datapath.Attempts) int {
		return cmp.Or(totals[b.To]-totals[a.To], a.To.Compare(b.To), cmp.Compare(a.Outcome, b.Outcome))
	})

	destinations := 0
	for i := range all {
		if i == 0 || all[i].To != all[i-1].To {
			destinations++
		}
		if destinations > maxDestinations {
			return all[:i]
		}
	}
	return all
}
