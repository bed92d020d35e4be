package punch

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Status describes the path for operators.
func (p *Path) Status(now time.Time) overlay.PeerPath {
	s := overlay.PeerPath{
		Kind:   overlay.PathRelayed,
		Addr:   p.direct,
		Reason: p.reason(now),
		RTT:    p.probes.rtt,
		Loss:   p.probes.loss(now),
	}
	if p.direct.IsValid() {
		s.Kind = overlay.PathDirect
	}
	if p.silentFor(now, slowAfter) {
		s.Loss = 1
	}
	return s
}

func (p *Path) reason(now time.Time) string {
	switch {
	case p.silentFor(now, failedAfter):
		return "no reply, directly or through the relay"
	case !p.direct.IsValid():
		return p.whyRelayed()
	case p.direct == p.advertised:
		return "the peer is not behind NAT"
	case p.own.NAT == NoNAT:
		return "this node is not behind NAT"
	case p.direct.Addr().Is6():
		return "both nodes have IPv6"
	case p.rank(p.direct) == 0:
		return "same private network"
	}
	return "hole punching succeeded"
}

func (p *Path) whyRelayed() string {
	bothNATed := p.own.NAT != NoNAT && !p.advertised.IsValid()
	switch {
	case p.own.NAT == Blocked:
		return "UDP is blocked between this node and the relays"
	case p.peer.NAT == Blocked:
		return "UDP is blocked between the peer and the relays"
	case bothNATed && p.attempt.failures > 0 && p.own.NAT == Symmetric:
		return "this node is behind symmetric NAT"
	case bothNATed && p.attempt.failures > 0 && p.peer.NAT == Symmetric:
		return "the peer is behind symmetric NAT"
	case p.failed:
		return "the direct path failed"
	case p.attempt.failures == 0:
		return "hole punching is in progress"
	case p.peer.NAT == Unknown:
		return "the peer does not respond through the relay"
	}
	return "direct probes get no reply"
}
