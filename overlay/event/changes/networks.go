package changes

import (
	"reflect"
	"strings"

	"github.com/heddle-net/heddle/internal/terms"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/services"
)

// networks reports networks that were created, updated or removed.
func (t *Tracker) networks(now Snapshot, emit func(Change)) {
	was, current := t.last.ClusterState, now.ClusterState
	if was == current {
		return
	}
	changed := func(n overlay.Network, action string) {
		emit(Change{Sentence: "network " + n.Name + " was " + action, Event: event.Event{
			Kind: event.Network, Action: action, ID: string(n.ID), Name: n.Name,
			Attributes: map[string]string{"driver": n.Driver},
		}})
	}
	for id, n := range current.All() {
		if old, had := was.Network(id); !had {
			changed(n, "created")
		} else if !reflect.DeepEqual(old, n) {
			changed(n, "updated")
		}
	}
	for id, n := range was.All() {
		if _, has := current.Network(id); !has {
			changed(n, "removed")
		}
	}
}

// services reports services that were created, updated or removed, and changes of their backends.
func (t *Tracker) services(now Snapshot, emit func(Change)) {
	if t.last.Services == nil {
		return
	}
	changed := func(r overlay.ServiceRow, action string) {
		emit(Change{Sentence: "service " + r.Name + " was " + action, Event: event.Event{
			Kind: event.Service, Action: action, ID: string(r.ID), Name: r.Name,
			Attributes: map[string]string{"network": r.Network},
		}})
	}
	diffMaps(byID(t.last.Services), byID(now.Services),
		func(r overlay.ServiceRow) {
			changed(r, "created")
			backends(overlay.ServiceRow{}, r, emit)
		},
		func(r overlay.ServiceRow) { changed(r, "removed") },
		func(old, r overlay.ServiceRow) {
			if old.Updated != r.Updated {
				changed(r, "updated")
			}
			backends(old, r, emit)
		})
}

func byID(all []overlay.ServiceRow) map[overlay.ServiceID]overlay.ServiceRow {
	out := make(map[overlay.ServiceID]overlay.ServiceRow, len(all))
	for _, r := range all {
		out[r.ID] = r
	}
	return out
}

// backends reports backends that became active or inactive.
func backends(was, current overlay.ServiceRow, emit func(Change)) {
	rows := func(r overlay.ServiceRow) map[overlay.EndpointID]overlay.BackendRow {
		out := make(map[overlay.EndpointID]overlay.BackendRow, len(r.Backends))
		for _, b := range r.Backends {
			out[b.Endpoint] = b
		}
		return out
	}
	changed := func(b overlay.BackendRow, action, message, reason string) {
		attributes := map[string]string{"service": current.Name, "network": current.Network, "node": b.Node}
		if reason != "" {
			attributes["reason"] = reason
			message += ": " + terms.BackendState.Text(reason)
		}
		emit(Change{
			Sentence: "backend " + b.Workload + " of service " + current.Name + " is " + message,
			Routine: !strings.HasPrefix(reason, string(services.Unhealthy)) &&
				!strings.HasPrefix(reason, string(services.Suspended)),
			Event: event.Event{
				Kind: event.Backend, Action: action, ID: string(b.Endpoint), Name: b.Workload,
				Attributes: attributes,
			},
		})
	}
	in := func(b overlay.BackendRow) {
		if b.Used {
			changed(b, "in", "active", "")
		}
	}
	out := func(b overlay.BackendRow, reason string) {
		changed(b, "out", "inactive", reason)
	}
	diffMaps(rows(was), rows(current), in,
		func(b overlay.BackendRow) {
			if b.Used {
				out(b, "detached")
			}
		},
		func(old, b overlay.BackendRow) {
			switch {
			case b.Used && !old.Used:
				in(b)
			case old.Used && !b.Used && b.Detail != "":
				out(b, b.Out+": "+b.Detail)
			case old.Used && !b.Used:
				out(b, b.Out)
			}
		})
}
