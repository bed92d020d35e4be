package punch

import (
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// mappingInterval is short enough to keep a NAT mapping open. Linux expires one after 30 s.
	mappingInterval = 10 * time.Second
	// urgentInterval applies while the outside address is unknown or may have changed.
	urgentInterval = 500 * time.Millisecond
	urgentTime     = 3 * time.Second
	mappingLife    = 2*mappingInterval + urgentTime
)

// Reflector is a WireGuard port of a reachable node, which reports the source address of a Ping.
type Reflector struct {
	Node overlay.NodeID
	Addr netip.AddrPort
}

// Discovery finds the outside address of a device behind NAT.
type Discovery struct {
	nonce       uint64
	reflectors  []reflection
	started     time.Time
	lastPing    time.Time
	urgentUntil time.Time
}

// reflection is a reflector's latest answer.
type reflection struct {
	Reflector
	outside netip.AddrPort
	round   uint64 // the nonce that it answered
	at      time.Time
}

// NewDiscovery returns a Discovery whose nonces start at seed, which must be random.
func NewDiscovery(now time.Time, seed uint64) *Discovery {
	return &Discovery{nonce: seed >> 1, started: now}
}

// SetReflectors sets the reflectors, in order of preference.
func (d *Discovery) SetReflectors(now time.Time, all []Reflector) {
	before := d.reflectors
	d.reflectors = make([]reflection, len(all))
	for i, r := range all {
		if j := slices.IndexFunc(before, func(b reflection) bool { return b.Reflector == r }); j >= 0 {
			d.reflectors[i] = before[j]
		} else {
			d.reflectors[i].Reflector = r
			d.urgentUntil = now.Add(urgentTime)
		}
	}
}

// Tick returns the probes that are due. urgent is set while a path needs a current outside address.
func (d *Discovery) Tick(now time.Time, urgent bool) (out []Packet) {
	interval := mappingInterval
	if urgent || now.Before(d.urgentUntil) {
		interval = urgentInterval
	}
	if now.Sub(d.lastPing) < interval {
		return nil
	}

	d.lastPing = now
	d.nonce++
	for _, r := range d.reflectors {
		out = append(out, Packet{Message: Message{Kind: Ping, To: r.Node, Nonce: d.nonce}, Dest: r.Addr})
	}
	return out
}

// lateRounds is how many rounds of probes an answer may be late.
const lateRounds = 4

// Receive records a reflector's answer, and ignores other messages.
func (d *Discovery) Receive(now time.Time, m Message, from netip.AddrPort) {
	isRecent := m.Nonce <= d.nonce && d.nonce-m.Nonce <= lateRounds
	if m.Kind != Pong || !m.Addr.IsValid() || !isRecent {
		return
	}

	sender := Reflector{Node: m.From, Addr: from}
	for i := range d.reflectors {
		if r := &d.reflectors[i]; r.Reflector == sender && m.Nonce > r.round {
			r.outside, r.round, r.at = m.Addr, m.Nonce, now
		}
	}
}

// Outside returns the device's outside address, or the zero value, and the type of its NAT.
func (d *Discovery) Outside(now time.Time) (outside netip.AddrPort, nat NAT) {
	var latest reflection
	for _, r := range d.reflectors {
		if r.round > latest.round {
			latest = r
		}
	}

	switch {
	case latest.round == 0 && now.Sub(d.started) < urgentTime:
		return outside, Unknown
	case latest.round == 0 || now.Sub(latest.at) > mappingLife || d.nonce-latest.round > lateRounds+1:
		return outside, Blocked
	}

	// An answer from the previous round counts too, or else the result would depend on the order in
	// which the answers arrive.
	var first reflection
	nat = Cone
	for _, r := range d.reflectors {
		if r.round+1 < latest.round {
			continue
		}
		if first.round == 0 {
			first = r
			continue
		}
		onlyPortDiffers := r.outside.Addr() == first.outside.Addr() && r.outside != first.outside
		if r.round == first.round && onlyPortDiffers {
			nat = Symmetric
		}
	}
	return first.outside, nat
}
