package containerengine

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// healthOf converts the engine's state and health status of a container for health.Lifecycle.
func healthOf(state, status string) string {
	switch {
	case state == "paused":
		return health.ContainerPaused
	case status == "starting":
		return health.ContainerStarting
	case status == "unhealthy":
		return health.ContainerUnhealthy
	case status == "healthy":
		return overlay.HealthHealthy
	}
	return ""
}

// inspectedHealth is the state of a container's health check.
type inspectedHealth struct {
	Status        string
	FailingStreak int
}

// status returns the health status, given the check's configured retries. Docker calls a container unhealthy
// from a pause until its next passed check. Until it has failed often enough, it has no result, as at its start.
func (h inspectedHealth) status(retries int) string {
	const defaultRetries = 3
	if h.Status == "unhealthy" && h.FailingStreak < cmp.Or(retries, defaultRetries) {
		return "starting"
	}
	return h.Status
}

// EffectiveHealth returns Health as it counts under the container's lifecycle label, which the agent
// knows only for the endpoints of Docker's driver.
func (c Container) EffectiveHealth() string { return health.ModeOf(c.Labels, nil).Apply(c.Health) }

// listedHealth returns the health status in a row of Docker's list, such as "Up 3 seconds (healthy)".
func listedHealth(status string) string {
	_, inParentheses, _ := strings.Cut(strings.TrimSuffix(status, ")"), "(")
	return strings.TrimPrefix(inParentheses, "health: ")
}

// Linux's signal numbers, which package syscall has only on Linux.
const (
	sigKill  = 9
	sigTerm  = 15
	sigRTMin = 34
	sigRTMax = 64
)

// signalNames lists the standard signals, starting with number 1.
var signalNames = strings.Fields(`HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT
	CHLD CONT STOP TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS`)

// stopSignal returns the number of a container's stop signal, such as "3", "quit" or "SIGRTMIN+3". The
// default is SIGTERM.
func stopSignal(name string) int {
	name = strings.TrimPrefix(strings.ToUpper(name), "SIG")
	if i := slices.Index(signalNames, name); i >= 0 {
		return i + 1
	}

	for prefix, base := range map[string]int{"RTMIN": sigRTMin, "RTMAX": sigRTMax} {
		if offset, found := strings.CutPrefix(name, prefix); found {
			n, _ := strconv.Atoi(offset) // 0 if there is none
			return base + n
		}
	}
	if n, err := strconv.Atoi(name); err == nil {
		return n
	}
	return sigTerm
}
