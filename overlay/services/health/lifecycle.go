package health

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// LabelLifecycle, set to false on a container or on its network, makes heddle ignore the container's
// health check and stop signal.
const LabelLifecycle = "heddle.lifecycle"

// FollowsLifecycle reports whether labels leave LabelLifecycle on. Any value that is not true turns
// it off.
func FollowsLifecycle(labels map[string]string) bool {
	value, set := labels[LabelLifecycle]
	on, _ := strconv.ParseBool(value)
	return on || !set
}

// The health of a container according to its engine. Each is a state that all versions understand,
// with a detail that IsFromEngine recognizes.
const (
	ContainerUnknown   = overlay.HealthStarting + ": " + enginePrefix + "state is not known yet"
	ContainerStarting  = overlay.HealthStarting + ": " + enginePrefix + "has not passed its health check yet"
	ContainerUnhealthy = overlay.HealthUnhealthy + ": " + enginePrefix + "fails its health check"
	ContainerPaused    = overlay.HealthUnhealthy + ": " + enginePrefix + "is paused"
	ContainerStopping  = overlay.HealthLeaving + ": " + enginePrefix + "is stopping"

	enginePrefix = "container "
)

// IsFromEngine reports whether the detail of a health state comes from a container engine, as opposed
// to one of heddle's own checks.
func IsFromEngine(detail string) bool { return strings.HasPrefix(detail, enginePrefix) }

// Lifecycle is what a container engine has reported about one run of a container. The zero value
// describes a running container without a health check, and any other kind of workload.
type Lifecycle struct {
	Health string `json:"health,omitempty"` // "", overlay.HealthHealthy or one of the constants above
	// StopUntil is when a container that was told to stop should have exited, in Unix milliseconds,
	// or 0.
	StopUntil int64 `json:"stopUntil,omitempty"`
}

// Observe returns the lifecycle after the engine has reported a health.
//
// Only a new run is starting. Docker also reports that state for running containers after its own
// restart, where it means that the last result is forgotten.
func (l Lifecycle) Observe(reported string) Lifecycle {
	isNewRun := l.Health == ContainerUnknown || l.Health == ContainerPaused
	if reported != ContainerStarting || isNewRun {
		l.Health = reported
	}
	return l
}

// Combine returns the health to publish, given the result of heddle's own checks.
func (l Lifecycle) Combine(checked string) string {
	switch {
	case l.StopUntil != 0:
		return ContainerStopping
	case l.Health == "" || l.Health == overlay.HealthHealthy:
		return cmp.Or(checked, l.Health)
	}
	return l.Health
}
