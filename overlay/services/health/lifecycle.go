package health

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// LabelLifecycle, on a container or on its network, selects a Mode: true, strict or false.
const LabelLifecycle = "heddle.lifecycle"

// Mode is how the engine's reports affect a container.
type Mode int

const (
	Ranked  Mode = iota // a container that is not ready is a last resort
	Strict              // a container that has not passed its health check is excluded
	Ignored             // the health check and the stop signal have no effect
)

// ParseMode returns the mode that labels select. An invalid value counts as false, as it always has.
func ParseMode(labels map[string]string) (Mode, error) {
	value, set := labels[LabelLifecycle]
	on, err := strconv.ParseBool(value)
	switch {
	case on || !set:
		return Ranked, nil
	case strings.EqualFold(value, "strict"):
		return Strict, nil
	case err != nil:
		return Ignored, fmt.Errorf("invalid label %s=%.40q, which counts as false; use true, strict or false", LabelLifecycle, value)
	}
	return Ignored, nil
}

// ModeOf returns the mode of a container: its own if that is not the default, or else its network's.
func ModeOf(containerLabels, networkLabels map[string]string) Mode {
	own, _ := ParseMode(containerLabels)
	inherited, _ := ParseMode(networkLabels)
	return cmp.Or(own, inherited)
}

// Apply returns the health that a container's engine has reported, as it counts in this mode.
func (m Mode) Apply(reported string) string {
	hasNotPassed := reported == ContainerStarting || reported == ContainerUnhealthy
	switch {
	case m == Ignored:
		return ""
	case m == Strict && hasNotPassed:
		return reported + strictSuffix
	}
	return reported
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
	Health string `json:"health,omitempty"` // "", overlay.HealthHealthy or a result of Mode.Apply
	// BeforePause is the previous Health of a paused container.
	BeforePause string `json:"beforePause,omitempty"`
	// StopUntil is when a container that was told to stop should have exited, in Unix milliseconds,
	// or 0.
	StopUntil int64 `json:"stopUntil,omitempty"`
	// Drained is set if an operator has taken this run of the workload out of service, in any Mode.
	Drained bool `json:"drained,omitempty"`
	// OneNetwork is set if the drain named the endpoint's network, and so does not extend to new ones.
	OneNetwork bool `json:"oneNetwork,omitempty"`
	// Leased is set if Drained was last changed by a lease or its expiry, and not by an operator.
	Leased bool `json:"leased,omitempty"`
}

// Observe returns the lifecycle after the engine has reported a health.
//
// Only a new run is starting. After a pause, or after Docker's own restart, that state means that the
// engine has forgotten the last result.
func (l Lifecycle) Observe(reported string) Lifecycle {
	previous := l.lastResult()
	hasNoResult := strings.HasPrefix(reported, ContainerStarting)

	next := Lifecycle{Health: reported, StopUntil: l.StopUntil, Drained: l.Drained, OneNetwork: l.OneNetwork, Leased: l.Leased}
	switch {
	case reported == ContainerPaused:
		next.BeforePause = previous
	case hasNoResult && previous != ContainerUnknown:
		next.Health = previous
	}
	return next
}

// lastResult returns the container's health, disregarding a pause.
func (l Lifecycle) lastResult() string {
	if l.Health == ContainerPaused {
		return l.BeforePause
	}
	return l.Health
}

// Combine returns the endpoint's status, given the result of heddle's own checks.
func (l Lifecycle) Combine(checked string, mode Mode) Status {
	engine := strings.TrimSuffix(l.Health, strictSuffix)
	switch {
	case mode == Ignored:
		return Status{Checked: checked}
	case l.StopUntil != 0:
		engine = ContainerStopping
	case engine == "" || engine == overlay.HealthHealthy:
		return Status{Checked: cmp.Or(checked, engine)}
	}

	failsStrictly := strings.HasSuffix(mode.Apply(l.lastResult()), strictSuffix)
	return Status{Engine: engine, Strict: failsStrictly, Checked: checked}
}
