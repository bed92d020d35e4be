package punch

import (
	"net/netip"
	"slices"
	"time"
)

const (
	attemptTime   = 3 * time.Second
	offerInterval = 200 * time.Millisecond // between the offers and probes of an attempt

	// openTTL lets a probe pass the nearest router and expire at the next.
	openTTL = 2
)

// retryDelays are the pauses after consecutive failed attempts; the last one repeats. The long ones
// outlast a conflicting conntrack entry on a router, which takes 30 to 60 s to expire.
var retryDelays = []time.Duration{time.Second, 4 * time.Second, 10 * time.Second, 40 * time.Second, 65 * time.Second}

// attempt is the state of hole punching, which has two phases. If a probe reaches the peer's router
// before the peer has sent one in the opposite direction, the router may track it as a connection to
// itself, and must then give the peer a different port. Each side therefore first opens its own NAT
// with probes that expire on the way, and sends real ones only when the other has done the same.
type attempt struct {
	running   bool
	round     uint64    // identifies this side's offer
	peerRound uint64    // the peer's offer, for which this side has opened its NAT; 0 if none
	cleared   bool      // the peer has opened its NAT for round
	until     time.Time // the end of the attempt, or of the pause after it
	offered   time.Time
	opened    time.Time
	failures  int
}

func (a *attempt) begin(now time.Time) {
	*a = attempt{
		running:  true,
		round:    a.round + 1,
		until:    now.Add(attemptTime),
		opened:   a.opened,
		failures: a.failures,
	}
}

// ttl returns the TTL of the first phase. After the long pauses, it also tries values that pass two
// or three NATs in a row.
func (a *attempt) ttl() int { return openTTL + max(0, a.failures-3)%3 }

// punch starts, continues and ends attempts.
func (p *Path) punch(now time.Time) []Packet {
	a := &p.attempt
	if !now.Before(a.until) {
		p.advanceAttempt(now)
	}
	if !a.running || now.Sub(a.offered) < offerInterval {
		return nil
	}
	return append(p.probeCandidates(now), p.offer(now))
}

// advanceAttempt ends the attempt or the pause whose time is up.
func (p *Path) advanceAttempt(now time.Time) {
	a := &p.attempt
	wasRunning := a.running
	a.running = false
	if p.direct.IsValid() {
		return
	}

	if wasRunning {
		a.until = now.Add(retryDelays[min(a.failures, len(retryDelays)-1)])
		a.failures++
	} else {
		a.begin(now)
	}
}

func (p *Path) offer(now time.Time) Packet {
	p.attempt.offered = now
	return Packet{Message: Message{
		Kind:  Offer,
		Nonce: p.attempt.round,
		Ack:   p.attempt.peerRound,
		NAT:   p.own.NAT,
		Addr:  p.own.Outside,
		Local: p.own.Local,
	}}
}

func (p *Path) receiveOffer(now time.Time, m Message) (out []Packet) {
	a := &p.attempt
	if isNew := m.Nonce != a.peerRound; isNew {
		if now.Sub(a.opened) < TickInterval { // too soon; the peer repeats its offer
			return nil
		}
		out = p.openNAT(now, m)
	}

	p.peer.NAT = m.NAT
	if !a.cleared && m.Ack == a.round {
		a.cleared = true
		out = append(out, p.probeCandidates(now)...)
	}
	return out
}

// openNAT returns the probes of the first phase for a new offer, and the offer that acknowledges it.
func (p *Path) openNAT(now time.Time, m Message) (out []Packet) {
	a := &p.attempt
	offered := Candidates{NAT: m.NAT, Outside: m.Addr, Local: m.Local}
	if !offered.sameAddrs(p.peer) {
		a.failures = 0
	}
	if !a.running {
		a.begin(now)
	}

	p.peer = offered
	a.peerRound = m.Nonce
	a.opened = now
	a.until = now.Add(attemptTime)
	a.cleared = false

	for _, addr := range p.candidates(now) {
		opener := p.probes.send(now, addr, true)
		opener.TTL = a.ttl()
		out = append(out, opener)
	}
	return append(out, p.offer(now))
}

// probeCandidates returns the probes of the second phase.
func (p *Path) probeCandidates(now time.Time) (out []Packet) {
	if !p.attempt.cleared || !p.attempt.running {
		return nil
	}
	for _, addr := range p.candidates(now) {
		// The peer cannot have opened its NAT for an outside address that it was not offered.
		if addr != p.peer.Outside || p.own.Outside.IsValid() {
			out = append(out, p.probes.send(now, addr, true))
		}
	}
	return out
}

// candidates returns the peer's addresses that would be better than the path in use.
func (p *Path) candidates(now time.Time) []netip.AddrPort {
	all := slices.Clone(p.peer.Local)
	if !slices.Contains(all, p.peer.Outside) {
		all = append(all, p.peer.Outside)
	}
	return slices.DeleteFunc(all, func(a netip.AddrPort) bool {
		isOwn := slices.Contains(p.own.Local, a) && a != p.peer.Outside
		return !a.IsValid() || isOwn || !p.wouldUse(now, a)
	})
}
