package judge

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/services"
)

// Past is what a node remembers of a service.
type Past struct {
	Last     services.LastBackend // zero if no backend has ever been active
	Degraded time.Time            // since when it has had no healthy backend; zero while it has one
}

// History remembers the backends of services, because one that has gone leaves no record. It is safe
// for concurrent use.
type History struct {
	mu   sync.Mutex
	byID map[overlay.ServiceID]Past
}

// NewHistory returns a history that continues from an earlier one's Backends.
func NewHistory(saved map[overlay.ServiceID]services.LastBackend) *History {
	h := &History{byID: map[overlay.ServiceID]Past{}}
	for id, last := range saved {
		h.byID[id] = Past{Last: last}
	}
	return h
}

// Observe records the services' current backends, and fills in their Past.
func (h *History) Observe(now time.Time, all []Service) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for i, s := range all {
		past := h.byID[s.ID]
		if j := slices.IndexFunc(s.Backends, isActive); j >= 0 {
			past.Last = services.LastBackend{Workload: s.Backends[j].Workload, Node: s.Backends[j].Node}
		}
		past.Degraded = cmp.Or(past.Degraded, now)
		isUnused := len(s.Backends) == 0 && past.Last == services.LastBackend{}
		if isUnused || slices.ContainsFunc(s.Backends, isHealthy) {
			past.Degraded = time.Time{}
		}
		h.byID[s.ID], all[i].Past = past, past
	}
}

// Backends forgets the services that no longer exist, and returns the last backend of each other one.
func (h *History) Backends(exists func(overlay.ServiceID) bool) map[overlay.ServiceID]services.LastBackend {
	h.mu.Lock()
	defer h.mu.Unlock()

	all := map[overlay.ServiceID]services.LastBackend{}
	for id, past := range h.byID {
		if !exists(id) {
			delete(h.byID, id)
		} else if past.Last != (services.LastBackend{}) {
			all[id] = past.Last
		}
	}
	return all
}

// Arrivals remembers when each local endpoint appeared. The zero value is ready to use, and it is safe
// for concurrent use.
type Arrivals struct {
	mu    sync.Mutex
	times map[overlay.EndpointID]time.Time
}

// Observe records the current endpoints, and returns their times. The result is immutable.
func (a *Arrivals) Observe(now time.Time, table *zone.Table) map[overlay.EndpointID]time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()

	times := map[overlay.EndpointID]time.Time{}
	for id := range table.Zones() {
		for e := range table.LocalIn(id) {
			times[e.ID] = cmp.Or(a.times[e.ID], now)
		}
	}
	a.times = times
	return times
}
