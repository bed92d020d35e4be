package kernel

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

// notifications queues the events of all namespaces until they are taken. It keeps only the latest
// event for each object.
type notifications struct {
	ready chan struct{} // capacity 1

	mu     sync.Mutex
	events map[any]datapath.Event
	lost   bool

	overruns atomic.Uint64

	wireGuardPoll time.Duration // interval of the events that WireGuard devices are polled for
}

func newNotifications() *notifications {
	return &notifications{
		ready:         make(chan struct{}, 1),
		events:        map[any]datapath.Event{},
		wireGuardPoll: wireGuardPollInterval,
	}
}

// add queues events. If lost is set, the kernel has dropped others.
func (q *notifications) add(events []datapath.Event, lost bool) {
	if len(events) == 0 && !lost {
		return
	}

	q.mu.Lock()
	for _, event := range events {
		q.events[event.Key()] = event
	}
	q.lost = q.lost || lost
	q.mu.Unlock()

	if lost {
		q.overruns.Add(1)
	}
	select {
	case q.ready <- struct{}{}:
	default:
	}
}

// Notified returns a channel that signals when TakeNotifications has events. It is safe for
// concurrent use.
func (q *notifications) Notified() <-chan struct{} { return q.ready }

// TakeNotifications returns the events since the last call, and whether any were lost. It is safe
// for concurrent use.
func (q *notifications) TakeNotifications() (events []datapath.Event, lost bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, event := range q.events {
		events = append(events, event)
	}

	lost = q.lost
	q.lost = false
	q.events = map[any]datapath.Event{} // a new map, to free the memory of a burst
	return events, lost
}
