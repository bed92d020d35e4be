package agent

import (
	"fmt"
	"log/slog"
	"strings"

	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// eventOf is what has happened to an endpoint.
func eventOf(st *state, e *endpoint, action string) event.Event {
	return event.Event{
		Kind: event.Endpoint, Action: action, ID: string(e.ID), Name: e.Workload,
		Attributes: map[string]string{
			"network": st.network(e.Network).def.Name,
			"addrs":   strings.Trim(fmt.Sprint(e.IPs), "[]"),
		},
	}
}

// tellCommon tells what workloads do all the time.
func tellCommon(st *state, e *endpoint, action string) {
	st.Log.LogAttrs(st.life, slog.LevelInfo, "a workload was "+action,
		journal.Common(eventOf(st, e, action)))
}
