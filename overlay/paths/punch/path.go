package punch

import (
	"net/netip"
	"slices"
	"time"
)

// TickInterval is how often the caller must call Tick.
const TickInterval = 100 * time.Millisecond

const (
	directInterval = 500 * time.Millisecond // between probes of a direct path
	relayInterval  = time.Second            // between probes through the relay

	// A direct path is probed at every tick once it has been silent for overdueAfter, and has failed
	// after failedAfter and minMissed probes. Both times are extended by the round-trip time.
	overdueAfter = 700 * time.Millisecond
	failedAfter  = 1500 * time.Millisecond
	minMissed    = 3
	// After slowAfter, the peer is presumably down, and the normal intervals apply again.
	slowAfter = 5 * time.Second
	// After quietAfter, a NATed peer gets no more direct probes. They would occupy the port on its
	// router that it needs when it returns; see attempt.
	quietAfter = 20 * time.Second
)

// Packet is a message to send. The caller fills in its From and Device, and its To if that is empty.
type Packet struct {
	Message
	Dest netip.AddrPort // zero for the relay
	TTL  int            // 0 for the default
}

// Candidates are the addresses at which a device may be reachable.
type Candidates struct {
	NAT     NAT
	Outside netip.AddrPort // as seen from the Internet; zero if unknown
	Local   []netip.AddrPort
}

func (c Candidates) sameAddrs(o Candidates) bool {
	return c.Outside == o.Outside && slices.Equal(c.Local, o.Local)
}

// Path is the path from one WireGuard device to the same device of a peer.
type Path struct {
	// PrefersAdvertised makes the path return to the peer's advertised address from any other.
	PrefersAdvertised bool

	own, peer  Candidates
	advertised netip.AddrPort // the peer's address if it is not behind NAT

	direct netip.AddrPort // zero while relayed
	heard  time.Time      // when the direct path last answered
	missed int            // direct probes sent since then
	failed bool           // the path is relayed because a direct one failed

	relayHeard                        time.Time // when the first relay probe since heard that got a reply was sent
	lastDirect, lastRelay, lastAnswer time.Time // when each kind of probe was last sent

	probes  probes
	attempt attempt
}

// NewPath returns a relayed path whose nonces start at seed, which must be random.
func NewPath(seed uint64) *Path {
	return &Path{probes: probes{nonce: seed}, attempt: attempt{round: seed>>1 + 1}}
}

// Direct returns the address of the direct path, or the zero value if the path is relayed.
func (p *Path) Direct() netip.AddrPort { return p.direct }

// Configure sets this device's addresses, and the peer's advertised address, which is zero if the
// peer is behind NAT.
func (p *Path) Configure(now time.Time, own Candidates, advertised netip.AddrPort) {
	changed := !own.sameAddrs(p.own) || advertised != p.advertised
	p.own, p.advertised = own, advertised
	if changed {
		p.attempt.failures = 0
		p.attempt.begin(now)
	}
}

// Adopt continues with the direct path that WireGuard was using before a restart.
func (p *Path) Adopt(now time.Time, addr netip.AddrPort) {
	if !p.direct.IsValid() {
		p.use(now, addr)
	}
}

// use switches to a direct path, or to the relay if addr is zero.
func (p *Path) use(now time.Time, addr netip.AddrPort) {
	p.direct = addr
	p.heard, p.missed = now, 0
	p.failed = !addr.IsValid()
	p.probes.restart(addr)
	p.attempt.failures = 0
}

// silentFor reports whether the direct path has not answered for d plus the round-trip time.
func (p *Path) silentFor(now time.Time, d time.Duration) bool {
	return p.direct.IsValid() && now.Sub(p.heard) > d+p.probes.rtt
}

// Responds reports whether the path is direct, and its probes are not overdue.
func (p *Path) Responds(now time.Time) bool {
	return p.direct.IsValid() && !p.silentFor(now, overdueAfter)
}

// Punching reports whether hole punching is in progress and no direct path works yet.
func (p *Path) Punching(now time.Time) bool {
	isAttempting := p.attempt.running && !p.direct.IsValid()
	return isAttempting || p.isSuspect(now)
}

// isSuspect reports whether the direct path is overdue, but the peer is not yet presumed down.
func (p *Path) isSuspect(now time.Time) bool {
	return p.silentFor(now, overdueAfter) && !p.silentFor(now, slowAfter)
}

// Tick advances the timers and returns the packets to send.
func (p *Path) Tick(now time.Time) []Packet {
	// If the peer does not answer through the relay either, its daemon may only be restarting.
	// WireGuard then still carries the traffic on the direct path, which gets time to answer once the
	// daemon is back.
	directFailed := p.silentFor(now, failedAfter) && p.missed >= minMissed
	peerIsUp := p.relayHeard.After(p.heard) && now.Sub(p.relayHeard) > overdueAfter
	if directFailed && peerIsUp {
		p.use(now, netip.AddrPort{})
		p.attempt.begin(now)
	}
	return append(p.monitor(now), p.punch(now)...)
}

// monitor probes the path in use, and also the relay if the direct path is overdue.
func (p *Path) monitor(now time.Time) (out []Packet) {
	due := func(last *time.Time, interval time.Duration) bool {
		if now.Sub(*last) < interval && !p.isSuspect(now) {
			return false
		}
		*last = now
		return true
	}

	quiet := p.silentFor(now, quietAfter) && !p.advertised.IsValid()
	if p.direct.IsValid() && !quiet && due(&p.lastDirect, directInterval) {
		p.missed++
		out = append(out, p.probes.send(now, p.direct, false))
	}

	overdue := p.silentFor(now, overdueAfter)
	isAway := p.PrefersAdvertised && p.direct != p.advertised
	if (!p.direct.IsValid() || overdue || isAway) && due(&p.lastRelay, relayInterval) {
		out = append(out, p.probes.send(now, netip.AddrPort{}, false))
		if p.advertised.IsValid() && p.advertised != p.direct { // needs neither hole punching nor the relay
			out = append(out, p.probes.send(now, p.advertised, true))
		}
	}
	return out
}

// Receive handles an authenticated message from the peer, and returns the packets to send. from is
// zero if the message was relayed. The caller answers a Ping itself; see Message.Reply.
func (p *Path) Receive(now time.Time, m Message, from netip.AddrPort) []Packet {
	switch {
	case m.Kind == Offer && !from.IsValid():
		return p.receiveOffer(now, m)
	case m.Kind == Pong:
		p.receivePong(now, m, from)
	case m.Kind == Ping && from.IsValid() && now.Sub(p.lastAnswer) >= TickInterval/2 && p.wouldUse(now, from):
		// The source may be an address that the peer does not know: that of a symmetric NAT, or a new one.
		p.lastAnswer = now
		return []Packet{p.probes.send(now, from, true)}
	}
	return nil
}

func (p *Path) receivePong(now time.Time, m Message, from netip.AddrPort) {
	sent, ok := p.probes.answer(now, m.Nonce, from)
	if !ok {
		return
	}

	switch {
	case !from.IsValid():
		if !p.relayHeard.After(p.heard) {
			p.relayHeard = sent
		}
	case from == p.direct:
		p.heard, p.missed = now, 0
	case m.Full && p.wouldUse(now, from):
		p.use(now, from)
		p.probes.rtt = now.Sub(sent)
	}
}

// wouldUse reports whether a direct path to addr would be better than the path in use.
func (p *Path) wouldUse(now time.Time, addr netip.AddrPort) bool {
	return !p.direct.IsValid() || p.silentFor(now, overdueAfter) || p.rank(addr) < p.rank(p.direct)
}

// rank orders addresses by preference: those that need no NAT come first.
func (p *Path) rank(addr netip.AddrPort) int {
	switch {
	case p.PrefersAdvertised && addr.Addr() == p.advertised.Addr():
		return -1
	case addr.Addr().Is6():
		return 1
	case addr != p.peer.Outside && slices.Contains(p.peer.Local, addr):
		return 0
	}
	return 2
}
