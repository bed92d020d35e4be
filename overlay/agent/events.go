package agent

import (
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// endpointEvent returns the event for an action on an endpoint.
func (st *state) endpointEvent(e *endpoint, action string) event.Event {
	return event.Event{
		Kind:   event.Endpoint,
		Action: action,
		ID:     string(e.ID),
		Name:   e.Workload,
		Attributes: map[string]string{
			"network": st.network(e.Network).def.Name,
			"addrs":   strings.Trim(fmt.Sprint(e.IPs), "[]"),
		},
	}
}

// logRoutineEvent logs a frequent event, such as an attach or a detach.
func (st *state) logRoutineEvent(e *endpoint, action string) {
	st.logDelayedAttach(e)
	st.Log.LogAttrs(st.runCtx, slog.LevelInfo, "workload "+action,
		journal.Routine(st.endpointEvent(e, action)))
}

// provisionalName matches the name that a container has until its engine has been asked for the real one.
var provisionalName = regexp.MustCompile(`^docker-[0-9a-f]{12}$`)

// maxNameWait is how long the event of an attach waits for the container's name.
const maxNameWait = 10 * time.Second

// logAttached logs an attach. Docker does not tell a network driver the container's name, so the
// event of a container is delayed until the endpoint is renamed.
func (st *state) logAttached(e *endpoint) {
	if !provisionalName.MatchString(e.Workload) {
		st.logRoutineEvent(e, "attached")
		return
	}

	e.attachUnlogged = true
	st.spawn(func(a *Agent) {
		sleep(a.runCtx, maxNameWait)
		_ = a.do(a.runCtx, func(st *state) { st.logDelayedAttach(e) })
	})
}

// logDelayedAttach logs the event that logAttached has delayed, if there is one.
func (st *state) logDelayedAttach(e *endpoint) {
	if e.attachUnlogged {
		e.attachUnlogged = false
		st.logRoutineEvent(e, "attached")
	}
}
