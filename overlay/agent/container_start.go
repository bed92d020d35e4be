package agent

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// maxHold is how long DNS holds a starting container's queries, in total. Docker's API does not respond
// while Docker itself starts, and a busy host must still reply within a resolver's shortest timeout, one second.
const maxHold = 700 * time.Millisecond

// containerStart lasts from a container's attach until the reachable participants have acknowledged the
// names and the health that its engine reports. It implements zone.Start.
type containerStart struct {
	// silent holds the peers that did not acknowledge the attach. It has already waited for them, and may
	// have done so before gossip suspects them.
	silent   []overlay.NodeID
	deadline atomic.Pointer[time.Time]
	tableSet *broadcast

	unconfirmed int // records that are being published; owned by the loop
}

func (s *containerStart) Deadline(asked time.Time) time.Time {
	s.deadline.CompareAndSwap(nil, new(asked.Add(maxHold)))
	return *s.deadline.Load()
}

func (s *containerStart) NextTable() <-chan struct{} { return s.tableSet.next() }

// beginStart begins the start of a newly attached endpoint, if an engine will report on it. The attach of
// any other endpoint has published its final names and rank.
func (st *state) beginStart(e *endpoint, silent []overlay.NodeID) {
	if e.Lifecycle.Health != health.ContainerUnknown {
		return
	}
	e.start = &containerStart{silent: silent, tableSet: &st.tableSet}
}

// reviewStart ends an endpoint's start once nothing is left to publish. The engine reports the names before
// the health. A pending operation may be followed by another record, and calls it again.
func (st *state) reviewStart(e *endpoint) {
	isReported := e.Lifecycle.Health != health.ContainerUnknown
	if e.start == nil || !isReported || e.changing != nil || e.start.unconfirmed > 0 {
		return
	}
	e.start = nil
	st.updateNames(st.view())
}

// hasReachablePeer reports whether another node may have to learn a starting endpoint's names.
func (st *state) hasReachablePeer(e *endpoint, suspended map[overlay.NodeID]bool) bool {
	n := st.network(e.Network)
	for id := range n.leases {
		if !suspended[id] && !slices.Contains(e.start.silent, id) && st.isCurrentPeer(n, id) {
			return true
		}
	}
	return false
}
