package containerengine

import (
	"sync"
	"time"
)

// The pause between two attempts to start a container doubles, as under Docker's restart policies.
const (
	minStartPause = time.Second
	maxStartPause = time.Minute
	// maxRepeatPause applies during a docker.Repetition, whose last minute would otherwise have no attempt.
	maxRepeatPause = 10 * time.Second
)

// startAttempts holds heddle's failed attempts to start containers. It is safe for concurrent use.
type startAttempts struct {
	mu   sync.Mutex
	byID map[string]attempt
}

// attempt is the latest failed attempt to start a container.
type attempt struct {
	// unrecorded is the attempt's error if the engine has kept an earlier one, as it does for a missing mount.
	unrecorded unrecordedError
	isEarly    bool // as in docker.Repetition

	pause time.Duration
	until time.Time
}

// unrecordedError stands in for the error that the engine shows for a container, until that changes.
type unrecordedError struct {
	text, shown string
	isResponse  bool // otherwise the attempt was interrupted, or never reached the engine
}

// failed records an attempt to repeat a start, and returns the pause before the next.
func (a *startAttempts) failed(s failedStart, unrecorded unrecordedError) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byID == nil {
		a.byID = map[string]attempt{}
	}
	pause := min(max(2*a.byID[s.ID].pause, minStartPause), maxStartPause)
	if s.isInTime {
		pause = min(pause, maxRepeatPause)
	}
	a.byID[s.ID] = attempt{unrecorded: unrecorded, isEarly: s.repetition.IsEarly, pause: pause, until: time.Now().Add(pause)}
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
	for id, last := range a.byID {
		a.byID[id] = attempt{unrecorded: last.unrecorded, isEarly: last.isEarly}
	}
}

func (a *startAttempts) latest(id string) (last attempt, exists bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	last, exists = a.byID[id]
	return last, exists
}

// keepStopped forgets the containers that have started or were removed.
func (a *startAttempts) keepStopped(containers []Container) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.byID = onlyFailed(a.byID, containers)
}

// onlyFailed returns a copy of a map by container ID, with the containers whose latest start has failed.
func onlyFailed[V any](byID map[string]V, containers []Container) map[string]V {
	kept := map[string]V{}
	for _, c := range containers {
		// A record that is only a row of the engine's list has no error.
		if v, exists := byID[c.ID]; exists && (c.Failure != "" || !c.isInspected && !c.Running) {
			kept[c.ID] = v
		}
	}
	return kept
}
