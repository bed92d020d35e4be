package containerengine

import (
	"slices"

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
	isTemporary := isHeddles && s.cause.IsTemporary()
	switch {
	case s.wasRetried && !isTemporary:
		return givenUp
	case !isTemporary && owner == notStranded:
		return notStranded
	case s.cause == docker.NotActive && !isActive, owner == startWhenActive:
		return startWhenActive
	case s.isPausing, s.lacksNetwork, owner == startLater, owner == givenUp:
		return startLater
	}
	return startNow
}

// isReported reports whether heddle's own attempt has failed, other than for the node's availability.
func (s failedStart) isReported() bool { return s.wasRetried && s.cause != docker.NotActive }

// sharesNamespaceOf reports whether c runs in the network namespace of another container.
func (c Container) sharesNamespaceOf(other Container) bool {
	return c.Mode == "container:"+other.ID || c.Mode == "container:"+other.Name
}
