//go:build linux

package doctor

import (
	"fmt"
	"time"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Shapers are the bandwidth limits of one endpoint.
type Shapers struct{ In, Out Shaper }

// Shaper is a bandwidth limit with its queue. Its rate is 0 if there is none.
type Shaper struct {
	overlay.Limit
	hostinfo.ShaperQueue
	IsOut      bool // it limits what the workload sends
	IsDropping bool // it has dropped packets since an earlier reading
}

// ReadShapers reads a local endpoint's limits. A queue that cannot be read counts as empty.
func ReadShapers(k *kernel.Kernel, e overlay.Endpoint) (s Shapers) {
	if e.Bandwidth == (overlay.Bandwidth{}) {
		return s
	}
	ns, port := guardedLink(e)
	queues, _ := k.ShaperQueues(ns)
	s.In = Shaper{Limit: e.Bandwidth.In, ShaperQueue: queues[port]}
	s.Out = Shaper{Limit: e.Bandwidth.Out, ShaperQueue: queues[plan.ShaperName(e.ID)], IsOut: true}
	return s
}

// Since returns s with what has happened since an earlier reading.
func (s Shapers) Since(earlier Shapers) Shapers {
	return Shapers{In: s.In.since(earlier.In), Out: s.Out.since(earlier.Out)}
}

func (s Shaper) since(earlier Shaper) Shaper {
	s.IsDropping, s.Backlog = s.Dropped > earlier.Dropped, max(s.Backlog, earlier.Backlog)
	return s
}

// Full returns a limit that drops packets or holds them for long, or nil.
func (s Shapers) Full() *tracing.FullLimit {
	for _, l := range []Shaper{s.Out, s.In} {
		if l.IsFull() {
			return &tracing.FullLimit{IsOut: l.IsOut, Limit: l.Limit}
		}
	}
	return nil
}

// longDelay is a wait that only a starved limit causes. From 1mbit on, even a full queue is shorter.
const longDelay = 250 * time.Millisecond

// IsFull reports whether the limit drops packets or holds them for long.
func (s Shaper) IsFull() bool { return s.Rate != 0 && (s.IsDropping || s.Delay() >= longDelay) }

// Delay returns how long a new packet waits in the queue.
func (s Shaper) Delay() time.Duration {
	return time.Duration(8 * float64(s.Backlog) / float64(max(1, s.Rate)) * float64(time.Second))
}

// DescribeFullLimit says what a limit does to the packets of a workload.
func DescribeFullLimit(l tracing.FullLimit, workload string) string {
	verb := "receives"
	if l.IsOut {
		verb = "sends"
	}
	return fmt.Sprintf("the bandwidth limit of %s on what %s %s drops or delays packets", l.Limit.Rate, workload, verb)
}

// RaiseLimitCommand returns the command that changes one of a workload's bandwidth limits to RATE.
func RaiseLimitCommand(workload, network string, isOut bool) string {
	flag := "--rate-in"
	if isOut {
		flag = "--rate-out"
	}
	return shell.Command("heddle endpoint update %s --network %s %s RATE", workload, network, flag)
}
