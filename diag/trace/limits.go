//go:build linux

package trace

import (
	"context"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// The directions of a bandwidth limit, as seen from its workload.
const (
	inbound = iota
	outbound
)

// Limits describes the rate limits of one end's port.
type Limits struct {
	Bandwidth        [2]Shaper // by direction
	MulticastRate    int       // 0 if the network does not carry multicast
	DroppedMulticast uint64
}

// Shaper is a bandwidth limit with its queue.
type Shaper struct {
	overlay.Limit
	hostinfo.ShaperQueue
	IsDropping bool // it has dropped packets since an earlier reading
}

// longDelay is a wait in a queue that only a starved limit causes. At 1mbit or more, a full queue is shorter.
const longDelay = 250 * time.Millisecond

func (s Shaper) delay() time.Duration {
	return time.Duration(8 * float64(s.Backlog) / float64(max(1, s.Rate)) * float64(time.Second))
}

func (s Shaper) isFull() bool { return s.Rate != 0 && (s.IsDropping || s.delay() >= longDelay) }

// since returns l with what has happened since an earlier reading.
func (l Limits) since(earlier Limits) Limits {
	for i, before := range earlier.Bandwidth {
		now := &l.Bandwidth[i]
		now.IsDropping = now.Dropped > before.Dropped
		now.Backlog = max(now.Backlog, before.Backlog)
	}
	return l
}

// full returns a bandwidth limit that drops packets or holds them for long, or nil.
func (l Limits) full() *tracing.FullLimit {
	for direction, s := range l.Bandwidth {
		if s.isFull() {
			return &tracing.FullLimit{IsOut: direction == outbound, Limit: s.Limit}
		}
	}
	return nil
}

// watchLimits reads the endpoint's bandwidth limits for up to a second, until one is full.
func (e inspector) watchLimits(ctx context.Context) *tracing.FullLimit {
	const readings, interval = 5, 200 * time.Millisecond
	if e.endpoint.Bandwidth == (overlay.Bandwidth{}) {
		return nil
	}

	first := e.limits()
	full := first.full()
	for i := 0; i < readings && full == nil; i++ {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(interval):
			full = e.limits().since(first).full()
		}
	}
	return full
}

// limits reads the endpoint's limits, and the counters of those that it has.
func (e inspector) limits() (l Limits) {
	port := plan.PortName(e.endpoint.ID)

	if b := e.endpoint.Bandwidth; b != (overlay.Bandwidth{}) {
		queues, _ := e.Kernel.ShaperQueues(e.network())
		l.Bandwidth[inbound] = Shaper{Limit: b.In, ShaperQueue: queues[port]}
		l.Bandwidth[outbound] = Shaper{Limit: b.Out, ShaperQueue: queues[plan.ShaperName(e.endpoint.ID)]}
	}
	if z := e.Zones[e.endpoint.NetworkID]; z != nil && z.HasMulticast() {
		dropped, _ := e.Kernel.MulticastDropped(e.network())
		l.MulticastRate = z.MulticastRate()
		l.DroppedMulticast = dropped[port]
	}
	return l
}

const bandwidthStage = "bandwidth limit"

// bandwidth returns the stage for a bandwidth limit, if there is one. A full limit is a fault only if the
// probe is lost here.
func (r EndState) bandwidth(direction int) []tracing.Stage {
	l := r.Limits.Bandwidth[direction]
	if l.Rate == 0 {
		return nil
	}

	s := r.stage(bandwidthStage, "")
	s.Found = fmt.Sprintf("%s, without the fast path; %d packets dropped so far", l.Rate, l.Dropped)
	if l.isFull() {
		s.Verdict = overlay.Warning
		s.Found += fmt.Sprintf("; the limit is exceeded now, and packets wait for %v", l.delay().Round(time.Millisecond))
		s.Mend = doctor.RaiseLimitCommand(r.Local.Name, r.Network, direction == outbound) + "   # a higher rate, or unlimited"
	}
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
