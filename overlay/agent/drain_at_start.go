package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const drainAtStartLifetime = 10 * time.Minute

// awaitedContainer is a container that is to start drained.
type awaitedContainer struct {
	id    string
	name  string // of its workload, once it has started
	until time.Time
}

// DrainAtStart drains a container's endpoints when they are first described, which is before they serve.
// It does so at every start until they are activated, because a broken container may be restarted.
func (a *Agent) DrainAtStart(ctx context.Context, containerID string) error {
	const idLength = 64
	if len(containerID) != idLength {
		return overlay.Errorf(overlay.Invalid, "invalid container ID %.80q; use all %d digits", containerID, idLength)
	}
	return a.do(ctx, func(st *state) {
		st.awaited = slices.DeleteFunc(st.awaited, func(c awaitedContainer) bool { return c.id == containerID || c.hasExpired() })
		st.awaited = append(st.awaited, awaitedContainer{id: containerID, until: time.Now().Add(drainAtStartLifetime)})
	})
}

// startsDrained reports whether a described container is awaited, and notes its name for stopAwaiting.
func (st *state) startsDrained(d overlay.Description) bool {
	i := slices.IndexFunc(st.awaited, func(c awaitedContainer) bool { return c.id == d.Container && !c.hasExpired() })
	if i >= 0 {
		st.awaited[i].name = d.Name
	}
	return i >= 0
}

// stopAwaiting lets an activated workload restart in service.
func (st *state) stopAwaiting(name string) {
	st.awaited = slices.DeleteFunc(st.awaited, func(c awaitedContainer) bool { return c.name == name })
}

func (c awaitedContainer) hasExpired() bool { return time.Now().After(c.until) }
