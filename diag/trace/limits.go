//go:build linux

package trace

import (
	"fmt"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Limits describes the rate limits of one end's port.
type Limits struct {
	Bandwidth             overlay.Bandwidth
	DroppedIn, DroppedOut uint64 // packets, since the limits were set
	MulticastRate         int    // 0 if the network does not carry multicast
	DroppedMulticast      uint64
}

// limits reads the endpoint's limits, and the counters of those that it has.
func (e inspector) limits() Limits {
	l := Limits{Bandwidth: e.endpoint.Bandwidth}
	port := plan.PortName(e.endpoint.ID)

	if l.Bandwidth != (overlay.Bandwidth{}) {
		dropped, _ := e.Kernel.ShaperDropped(e.network())
		l.DroppedIn = dropped[port]
		l.DroppedOut = dropped[plan.ShaperName(e.endpoint.ID)]
	}
	if z := e.Zones[e.endpoint.NetworkID]; z != nil && z.HasMulticast() {
		dropped, _ := e.Kernel.MulticastDropped(e.network())
		l.MulticastRate = z.MulticastRate()
		l.DroppedMulticast = dropped[port]
	}
	return l
}

// bandwidth returns an informational stage for a bandwidth limit, if there is one.
func (r EndState) bandwidth(l overlay.Limit, dropped uint64) []tracing.Stage {
	if l.Rate == 0 {
		return nil
	}
	s := r.stage("bandwidth limit", "")
	s.Found = fmt.Sprintf("%s, without the fast path; %d packets dropped so far", l.Rate, dropped)
	return []tracing.Stage{s}
}

// multicast returns an informational stage if the network carries multicast to the other node.
func (r EndState) multicast() []tracing.Stage {
	if r.Limits.MulticastRate == 0 || r.Outside || r.Peer == r.Node {
		return nil
	}
	s := r.object("multicast", "flooded to "+r.Peer, r.Differs.Flood)
	if s.Verdict == overlay.Good {
		s.Found = fmt.Sprintf("flooded to %s, up to %d packets per second; %d dropped so far",
			r.Peer, r.Limits.MulticastRate, r.Limits.DroppedMulticast)
	}
	return []tracing.Stage{s}
}
