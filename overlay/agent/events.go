package agent

import (
	"fmt"
	"log/slog"
	"strings"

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
	st.Log.LogAttrs(st.runCtx, slog.LevelInfo, "workload "+action,
		journal.Routine(st.endpointEvent(e, action)))
}
