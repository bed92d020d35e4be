package changes

import (
	"reflect"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/terms"
)

// networks reports networks that were created, updated or removed.
func (t *Tracker) networks(now Snapshot, emit func(Change)) {
	previous, current := t.last.ClusterState, now.ClusterState
	if previous == current {
		return
	}

	changed := func(n overlay.Network, action string) {
		emit(Change{
			Sentence: "network " + n.Name + " was " + action,
			Event: event.Event{
				Kind: event.Network, Action: action, ID: string(n.ID), Name: n.Name,
				Attributes: map[string]string{"driver": n.Driver},
			},
		})
	}

	for id, n := range current.All() {
		if old, had := previous.Network(id); !had {
			changed(n, "created")
		} else if !reflect.DeepEqual(old, n) {
			changed(n, "updated")
		}
	}
	for id, n := range previous.All() {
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
		emit(Change{
			Sentence: "service " + r.Name + " was " + action,
			Event: event.Event{
				Kind: event.Service, Action: action, ID: string(r.ID), Name: r.Name,
				Attributes: map[string]string{"network": r.Network},
			},
		})
	}

	added := func(r overlay.ServiceRow) {
		changed(r, "created")
		backends(overlay.ServiceRow{}, r, emit)
	}
	removed := func(r overlay.ServiceRow) { changed(r, "removed") }
	kept := func(old, r overlay.ServiceRow) {
		if old.Updated != r.Updated {
			changed(r, "updated")
		}
		backends(old, r, emit)
	}
	diffMaps(servicesByID(t.last.Services), servicesByID(now.Services), added, removed, kept)
}

func servicesByID(all []overlay.ServiceRow) map[overlay.ServiceID]overlay.ServiceRow {
	out := make(map[overlay.ServiceID]overlay.ServiceRow, len(all))
	for _, r := range all {
		out[r.ID] = r
	}
	return out
}

// backends reports backends that became active or inactive.
func backends(previous, current overlay.ServiceRow, emit func(Change)) {
	added := func(b overlay.BackendRow) {
		if b.Used {
			emit(backendActivated(current, b))
		}
	}
	removed := func(b overlay.BackendRow) {
		if b.Used {
			emit(backendDeactivated(current, b, "detached"))
		}
	}
	kept := func(old, b overlay.BackendRow) {
		healthChanged := b.Out != old.Out && b.Detail != old.Detail // it became a last resort, or recovered
		switch {
		case b.Used && (!old.Used || healthChanged):
			emit(backendActivated(current, b))
		case old.Used && !b.Used:
			reason := b.Out
			if b.Detail != "" {
				reason += ": " + b.Detail
			}
			emit(backendDeactivated(current, b, reason))
		}
	}
	diffMaps(backendsByID(previous), backendsByID(current), added, removed, kept)
}

func backendsByID(s overlay.ServiceRow) map[overlay.EndpointID]overlay.BackendRow {
	out := make(map[overlay.EndpointID]overlay.BackendRow, len(s.Backends))
	for _, b := range s.Backends {
		out[b.Endpoint] = b
	}
	return out
}

func backendActivated(s overlay.ServiceRow, b overlay.BackendRow) Change {
	c := backendChange(s, b, "in", "active")
	if b.Out != "" && b.Detail != "" {
		reason := b.Out + ": " + b.Detail
		c.Attributes["reason"] = "last resort, " + reason
		c.Sentence += " as a last resort: " + reason
		c.Routine = b.Out != string(services.Unhealthy)
	}
	return c
}

func backendDeactivated(s overlay.ServiceRow, b overlay.BackendRow, reason string) Change {
	c := backendChange(s, b, "out", "inactive")
	if reason != "" {
		c.Attributes["reason"] = reason
		c.Sentence += ": " + terms.BackendState.Text(reason)
	}

	isFailure := strings.HasPrefix(reason, string(services.Unhealthy)) ||
		strings.HasPrefix(reason, string(services.Suspended))
	c.Routine = !isFailure
	return c
}

func backendChange(s overlay.ServiceRow, b overlay.BackendRow, action, state string) Change {
	return Change{
		Sentence: "backend " + b.Workload + " of service " + s.Name + " is " + state,
		Routine:  true,
		Event: event.Event{
			Kind: event.Backend, Action: action, ID: string(b.Endpoint), Name: b.Workload,
			Attributes: map[string]string{"service": s.Name, "network": s.Network, "node": b.Node},
		},
	}
}
