package punch

import (
	"net/netip"
	"slices"
	"time"
)

const (
	lossWindow = 30 * time.Second
	lostAfter  = time.Second // plus the round-trip time
	maxProbes  = 512         // probes that are remembered
)

// probes remembers the recent probes of a path, to match their replies and measure the path in use.
type probes struct {
	nonce  uint64 // of the last probe in recent; the others count down from it
	recent []probe
	inUse  netip.AddrPort // zero for the relay
	rtt    time.Duration  // smoothed, as in RFC 6298
}

type probe struct {
	dest     netip.AddrPort
	sent     time.Time
	measures bool // it was sent on the path that is still in use
	answered bool
}

// restart discards the measurements when another path is chosen.
func (p *probes) restart(inUse netip.AddrPort) {
	p.inUse, p.rtt = inUse, 0
	for i := range p.recent {
		p.recent[i].measures = false
	}
}

func (p *probes) send(now time.Time, dest netip.AddrPort, full bool) Packet {
	expired := max(0, len(p.recent)-maxProbes+1) // make room for one more
	for expired < len(p.recent) && now.Sub(p.recent[expired].sent) > lossWindow {
		expired++
	}
	p.recent = slices.Delete(p.recent, 0, expired)

	p.nonce++
	p.recent = append(p.recent, probe{dest: dest, sent: now, measures: dest == p.inUse})
	return Packet{Message: Message{Kind: Ping, Nonce: p.nonce, Full: full}, Dest: dest}
}

// answer records a reply and returns when its probe was sent. It reports false for a duplicate, and
// for a reply from any address but the probe's destination.
func (p *probes) answer(now time.Time, nonce uint64, from netip.AddrPort) (sent time.Time, ok bool) {
	age := p.nonce - nonce
	if age >= uint64(len(p.recent)) {
		return sent, false
	}
	index := len(p.recent) - 1 - int(age)
	r := &p.recent[index]
	if r.answered || r.dest != from {
		return sent, false
	}

	r.answered = true
	if !r.measures {
		return r.sent, true
	}

	sample := now.Sub(r.sent)
	if p.rtt == 0 {
		p.rtt = sample
		for i := range index { // the peer was not ready for these
			p.recent[i].measures = false
		}
	} else {
		p.rtt += (sample - p.rtt) / 8
	}
	return r.sent, true
}

// loss returns the fraction of the recent probes of the path in use that got no reply.
func (p *probes) loss(now time.Time) float64 {
	var lost, all float64
	for _, r := range p.recent {
		if r.measures && (r.answered || now.Sub(r.sent) > lostAfter+p.rtt) {
			all++
			if !r.answered {
				lost++
			}
		}
	}
	return lost / max(all, 1)
}
