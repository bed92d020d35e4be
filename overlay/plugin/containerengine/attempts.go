package containerengine

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// The pause between two attempts to start a container doubles, as under Docker's restart policies.
const (
	minStartPause = time.Second
	maxStartPause = time.Minute
)

// startAttempts holds heddle's failed attempts to start containers. It is safe for concurrent use.
type startAttempts struct {
	mu   sync.Mutex
	byID map[string]backoff
}

type backoff struct {
	pause time.Duration
	until time.Time
}

// failed records an attempt, and returns the pause before the next.
func (a *startAttempts) failed(id string) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byID == nil {
		a.byID = map[string]backoff{}
	}
	pause := min(max(2*a.byID[id].pause, minStartPause), maxStartPause)
	a.byID[id] = backoff{pause: pause, until: time.Now().Add(pause)}
	return pause
}

// succeeded forgets a container. The others may have failed for the same cause.
func (a *startAttempts) succeeded(id string) {
	a.hurry()
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.byID, id)
}

// hurry ends all pauses.
func (a *startAttempts) hurry() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id := range a.byID {
		a.byID[id] = backoff{}
	}
}

func (a *startAttempts) isDue(id string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !time.Now().Before(a.byID[id].until)
}

func (a *startAttempts) hasFailed(id string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, failed := a.byID[id]
	return failed
}

// keepStopped forgets the containers that have started or were removed.
func (a *startAttempts) keepStopped(containers []Container) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.byID, func(id string, _ backoff) bool {
		return !slices.ContainsFunc(containers, func(c Container) bool { return c.ID == id && c.Failure != "" })
	})
}
