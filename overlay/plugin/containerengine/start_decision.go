package containerengine

import (
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// failedStart is what is known about a container with a restart policy whose latest start has failed.
type failedStart struct {
	Container
	err   string // of that start, whether the engine's, a user's or heddle's
	cause docker.Failure

	usesDriver   bool
	lacksNetwork bool // the engine has disconnected it, and heddle has not undone that yet
	wasRetried   bool // an attempt of heddle's has failed
	isPausing    bool // the pause after that attempt has not ended

	repetition docker.Repetition // or the zero value
	isInTime   bool              // the repetition has not ended
	wasEarly   bool              // heddle has made its attempt only because of an early failure

	verdict startVerdict // set by decideStarts
}

// startVerdict is what heddle does about a failed start.
type startVerdict int

const (
	notStranded     startVerdict = iota // heddle never starts it
	startNow                            // for a sidecar, if the container whose namespace it uses has started
	startLater                          // after a pause, or when it has its networks or its namespace
	startWhenActive                     // the node is drained or paused
	givenUp                             // heddle's attempt has failed for a lasting cause
)

// repetitionOf returns the repetition of a container whose latest start has left an error, or the zero value.
func repetitionOf(failure string, saved docker.Repetition, now time.Time) docker.Repetition {
	if failure == saved.Error || isInTime(saved, now) && docker.FailureIn(failure) != docker.NotActive {
		return saved
	}
	if at, isEarly := docker.EarlyFailureIn(failure); isEarly {
		// Counting from now gives it the monotonic clock. The wall clock often jumps after a boot.
		return docker.Repetition{Until: now.Add(docker.RepeatTime - now.Sub(at)), IsEarly: true}
	}
	return docker.Repetition{}
}

// isInTime reports whether a repetition still lasts. It does not if the clock has gone back to before it.
func isInTime(r docker.Repetition, now time.Time) bool {
	return now.Before(r.Until) && r.Until.Sub(now) <= docker.RepeatTime
}

// nextRepetition returns what follows r, given a container's latest start. Without r, that start was heddle's.
func nextRepetition(r docker.Repetition, s failedStart, now time.Time) (_ docker.Repetition, exists bool) {
	if r.Until.IsZero() && !s.cause.IsTemporary() {
		r.Until = now.Add(docker.RepeatTime)
	}
	r.Error = s.Failure
	return r, !r.Until.IsZero() && s.cause != docker.NotActive && s.cause != docker.Refused
}

// decideStarts gives each failed start its verdict. They must be in the order of the containers' creation.
func decideStarts(all []failedStart, isActive bool) {
	for i, s := range all {
		owner := notStranded
		if j := slices.IndexFunc(all[:i], func(other failedStart) bool { return s.sharesNamespaceOf(other.Container) }); j >= 0 {
			owner = all[j].verdict
		}
		all[i].verdict = decideStart(s, owner, isActive)
	}
}

// decideStart decides whether heddle starts a container. owner is the verdict on the container whose network
// namespace it uses, if any.
func decideStart(s failedStart, owner startVerdict, isActive bool) startVerdict {
	isHeddles := s.wasRetried || s.usesDriver // a mount's error may name heddle's socket
	// On a paused node, an attempt would replace the cause with a temporary one, which has no deadline.
	mayBeLate := s.isInTime && s.cause != docker.Refused && isActive
	isRepeated := isHeddles && s.cause.IsTemporary() || mayBeLate
	switch {
	case s.wasRetried && !isRepeated:
		return givenUp
	case !isRepeated && owner == notStranded:
		return notStranded
	case s.cause == docker.NotActive && !isActive, owner == startWhenActive:
		return startWhenActive
	case s.isPausing, s.lacksNetwork, owner == startLater, owner == givenUp:
		return startLater
	}
	return startNow
}

// isReported reports whether heddle's own attempt has failed, other than for the node's availability. That
// fails `heddle doctor`, which an early failure does not.
func (s failedStart) isReported() bool {
	return s.wasRetried && !s.wasEarly && s.cause != docker.NotActive
}

// sharesNamespaceOf reports whether c runs in the network namespace of another container.
func (c Container) sharesNamespaceOf(other Container) bool {
	return c.Mode == "container:"+other.ID || c.Mode == "container:"+other.Name
}
