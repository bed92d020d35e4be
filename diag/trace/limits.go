//go:build linux

package trace

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Limits describes the rate limits of one end's port.
type Limits struct {
	Bandwidth        doctor.Shapers
	MulticastRate    int // 0 if the network does not carry multicast
	DroppedMulticast uint64
}

// LimitHistory remembers the limits that were inspected lately, because a client that retries every few
// seconds fills a queue only now and then. It is safe for concurrent use. The zero value is ready to use.
type LimitHistory struct {
	mu       sync.Mutex
	readings map[overlay.EndpointID]limitReading
}

type limitReading struct {
	doctor.Shapers
	at time.Time
}

// since returns a reading with what has happened since one of the last minute or so.
func (h *LimitHistory) since(now time.Time, id overlay.EndpointID, current doctor.Shapers) doctor.Shapers {
	const minAge, maxAge = 20 * time.Second, 75 * time.Second // several clients may ask at once
	h.mu.Lock()
	defer h.mu.Unlock()

	maps.DeleteFunc(h.readings, func(_ overlay.EndpointID, r limitReading) bool { return now.Sub(r.at) > maxAge })
	earlier, isKnown := h.readings[id]
	isKnown = isKnown && earlier.In.Limit == current.In.Limit && earlier.Out.Limit == current.Out.Limit
	if h.readings == nil {
		h.readings = map[overlay.EndpointID]limitReading{}
	}
	if !isKnown || now.Sub(earlier.at) >= minAge {
		h.readings[id] = limitReading{Shapers: current, at: now}
	}

	if !isKnown {
		return current
	}
	return current.Since(earlier.Shapers)
}

// watchLimits reads the endpoint's bandwidth limits for over a second, or until one is full.
func (e inspector) watchLimits(ctx context.Context) *tracing.FullLimit {
	const readings, interval = 6, 250 * time.Millisecond
	if e.endpoint.Bandwidth == (overlay.Bandwidth{}) {
		return nil
	}

	first := doctor.ReadShapers(e.Kernel, e.endpoint)
	full := e.LimitHistory.since(time.Now(), e.endpoint.ID, first).Full()
	for i := 0; i < readings && full == nil; i++ {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(interval):
			full = doctor.ReadShapers(e.Kernel, e.endpoint).Since(first).Full()
		}
	}
	return full
}

// limits reads the endpoint's limits, and the counters of those that it has.
func (e inspector) limits() Limits {
	l := Limits{Bandwidth: doctor.ReadShapers(e.Kernel, e.endpoint)}
	if z := e.Zones[e.endpoint.NetworkID]; z != nil && z.HasMulticast() {
		dropped, _ := e.Kernel.MulticastDropped(e.network())
		l.MulticastRate = z.MulticastRate()
		l.DroppedMulticast = dropped[plan.PortName(e.endpoint.ID)]
	}
	return l
}

const bandwidthStage = "bandwidth limit"

// bandwidth returns the stage for a bandwidth limit, if there is one. A full limit is a fault only if the
// probe is lost here.
func (r EndState) bandwidth(l doctor.Shaper) []tracing.Stage {
	if l.Rate == 0 {
		return nil
	}

	s := r.stage(bandwidthStage, "")
	s.Found = fmt.Sprintf("%s, without the fast path; %d packets dropped so far", l.Rate, l.Dropped)
	if l.IsFull() {
		s.Verdict = overlay.Warning
		s.Found += fmt.Sprintf("; the limit is exceeded now, and packets wait for %v", l.Delay().Round(time.Millisecond))
		s.Mend = doctor.RaiseLimitCommand(r.Local.Name, r.Network, l.IsOut) + "   # a higher rate, or unlimited"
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
