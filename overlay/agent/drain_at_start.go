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

	leased bool // see LeaseDrain
}

// DrainAtStart drains a container's endpoints when they are first described, which is before they serve.
// It does so at every start until they are activated, because a broken container may be restarted.
func (a *Agent) DrainAtStart(ctx context.Context, containerID string) error {
	return a.awaitContainer(ctx, containerID, false)
}

func (a *Agent) awaitContainer(ctx context.Context, containerID string, leased bool) error {
	const idLength = 64
	if len(containerID) != idLength {
		return overlay.Errorf(overlay.Invalid, "invalid container ID %.80q; use all %d digits", containerID, idLength)
	}
	return a.do(ctx, func(st *state) {
		st.awaited = slices.DeleteFunc(st.awaited, awaitedContainer.hasExpired)
		i := slices.IndexFunc(st.awaited, func(c awaitedContainer) bool { return c.id == containerID })
		if i < 0 {
			i, st.awaited = len(st.awaited), append(st.awaited, awaitedContainer{id: containerID})
		}
		st.awaited[i].until, st.awaited[i].leased = time.Now().Add(drainAtStartLifetime), leased
	})
}

// nameAwaited notes a container's name for stopAwaiting. It returns nil unless the container is awaited.
func (st *state) nameAwaited(containerID, name string) *awaitedContainer {
	i := slices.IndexFunc(st.awaited, func(c awaitedContainer) bool { return c.id == containerID && !c.hasExpired() })
	if i < 0 {
		return nil
	}
	st.awaited[i].name = name
	return &st.awaited[i]
}

// stopAwaiting lets an activated workload restart in service.
func (st *state) stopAwaiting(name string) {
	st.awaited = slices.DeleteFunc(st.awaited, func(c awaitedContainer) bool { return c.name == name })
}

func (c awaitedContainer) hasExpired() bool { return time.Now().After(c.until) }
