package datapath

import (
	"fmt"
)

// Shaper is a token bucket filter (tc-tbf(8)) that limits what a link transmits. The zero value
// means none.
type Shaper struct {
	Rate  uint64 // bytes per second, including Ethernet headers
	Burst uint32 // bytes
	Limit uint32 // size of the queue in bytes
}

// The defaults of a Shaper. The burst makes up for timers that fire late, and the queue gives TCP
// room to probe without losses. Both hold a few frames even at low rates.
const (
	burstsPerSecond, minBurstFrames = 50, 2
	queuesPerSecond, minQueueFrames = 25, 16
	maxShaperBytes                  = 1 << 30
	ethernetHeader                  = 14
)

// NewShaper returns the shaper for a rate in bytes per second on a link with the given MTU, or none
// if rate is 0. A burst of 0 selects the default.
func NewShaper(rate, burst uint64, mtu int) Shaper {
	if rate == 0 {
		return Shaper{}
	}

	if burst == 0 {
		burst = rate / burstsPerSecond
	}
	frame := uint64(mtu + ethernetHeader)
	burst = min(max(burst, minBurstFrames*frame), maxShaperBytes) // a larger frame could never pass
	queue := min(max(rate/queuesPerSecond, minQueueFrames*frame), maxShaperBytes)
	return Shaper{Rate: rate, Burst: uint32(burst), Limit: uint32(burst + queue)}
}

// Same reports whether two shapers are equal apart from Burst, which the kernel does not report
// exactly. A different burst shows in Limit.
func (s Shaper) Same(o Shaper) bool { return s.Rate == o.Rate && s.Limit == o.Limit }

func (s Shaper) String() string { return fmt.Sprintf("rate %dbit limit %d", 8*s.Rate, s.Limit) }

// ShaperEvent reports the shaper that a link has after a change to its root qdisc.
type ShaperEvent struct {
	Link   LinkKey
	Shaper Shaper
}

func (n ShaperEvent) Key() any { return struct{ shaped LinkKey }{n.Link} }

func (n ShaperEvent) matches(b *indexedState) bool {
	have, exists := b.Links[n.Link]
	return !exists || have.Shaper.Same(n.Shaper)
}
