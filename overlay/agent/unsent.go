package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

const (
	unsentPollInterval = 20 * time.Millisecond
	// unsentStallTimeout ends the wait for clients that take no more data, and may be gone.
	unsentStallTimeout = 3 * time.Second
)

// awaitUnsent waits, for up to defaultGrace, until the kernel has delivered the data that an exited
// container left in its sockets. A server counts a response as finished once it has written it, and
// the engine tears the network down as soon as the server has exited.
func (a *Agent) awaitUnsent(ctx context.Context, id overlay.EndpointID) {
	var e *endpoint
	var row Row
	_ = a.do(ctx, func(st *state) {
		if found := st.endpoints[id]; found != nil && found.belongsToRuntime() && st.followsLifecycle(found) {
			e, row = found, found.Row
		}
	})
	if e == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, defaultGrace)
	defer cancel()
	var previous int
	var lastProgress time.Time
	for ; ctx.Err() == nil; sleep(ctx, unsentPollInterval) {
		unsent, err := a.Workloads.Unsent(row.Namespace, row.IPs)
		if unsent != previous {
			previous, lastProgress = unsent, time.Now()
		}
		if err != nil || unsent == 0 || time.Since(lastProgress) >= unsentStallTimeout {
			return
		}

		// The engine has not announced a container that crashed, or any of Podman's.
		_ = a.do(ctx, func(st *state) { st.markStopping(e, survivalCheckInterval) })
	}
}

// belongsToRuntime reports whether a container runtime attached the endpoint through a plugin, and its
// namespace still exists.
func (e *endpoint) belongsToRuntime() bool {
	return !e.isLost() && (e.AddressesNotKept || e.Labels[plugin.LabelContainer] != "")
}
