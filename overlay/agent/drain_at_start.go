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
	until time.Time
}

// DrainAtStart drains a container's endpoints when they are first described, which is before they serve.
func (a *Agent) DrainAtStart(ctx context.Context, containerID string) error {
	const idLength = 64
	if len(containerID) != idLength {
		return overlay.Errorf(overlay.Invalid, "invalid container ID %.80q; use all %d digits", containerID, idLength)
	}
	return a.do(ctx, func(st *state) {
		st.takeAwaited(containerID)
		st.awaited = append(st.awaited, awaitedContainer{containerID, time.Now().Add(drainAtStartLifetime)})
	})
}

// takeAwaited reports whether a container is to start drained, and forgets it along with the expired ones.
func (st *state) takeAwaited(id string) (found bool) {
	st.awaited = slices.DeleteFunc(st.awaited, func(c awaitedContainer) bool {
		hasExpired := time.Now().After(c.until)
		found = found || (c.id == id && !hasExpired)
		return c.id == id || hasExpired
	})
	return found
}
