package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// This file applies what container engines report about their containers. See
// docs/dev/decisions/0080-the-engines-lifecycle-is-health.md.

const (
	// engineReportTimeout is how long a new container is kept out of service for its engine's first
	// report. None comes if the container belongs to an engine that heddle does not follow.
	engineReportTimeout = 30 * time.Second
	// survivalCheckInterval separates the checks of a container that has outlived its stop timeout.
	survivalCheckInterval = time.Second
	// exitCheckInterval bounds the wait for a container that has exited long before its stop timeout.
	exitCheckInterval = time.Minute
)

// SetContainerHealth records the health of running containers according to their engine, as in
// health.Lifecycle. It does not wait for pending operations, and skips unknown endpoints.
func (a *Agent) SetContainerHealth(ctx context.Context, reported map[overlay.EndpointID]string) error {
	return a.do(ctx, func(st *state) {
		for id, status := range reported {
			if e := st.endpoints[id]; e != nil && !e.isLost() {
				st.setLifecycle(e, e.Lifecycle.Observe(status))
			}
		}
	})
}

// SetContainerStopping stops new connections to the endpoints of a container that was told to stop.
// They resume if the container still serves after the timeout.
func (a *Agent) SetContainerStopping(ctx context.Context, ids []overlay.EndpointID, timeout time.Duration) error {
	return a.do(ctx, func(st *state) {
		for _, id := range ids {
			if e := st.endpoints[id]; e != nil && !e.isLost() {
				st.markStopping(e, timeout)
			}
		}
	})
}

func (st *state) markStopping(e *endpoint, timeout time.Duration) {
	next := e.Lifecycle
	if next.StopUntil == 0 {
		st.spawn(func(a *Agent) { a.awaitSurvival(a.runCtx, e) })
	}
	next.StopUntil = max(next.StopUntil, time.Now().Add(timeout).UnixMilli())
	st.setLifecycle(e, next)
}

func (st *state) setLifecycle(e *endpoint, next health.Lifecycle) {
	if next != e.Lifecycle {
		e.Lifecycle = next
		st.updateHealthChecks(e)
	}
}

// followsLifecycle reports whether neither the endpoint nor its network has opted out.
func (st *state) followsLifecycle(e *endpoint) bool {
	return st.lifecycleMode(e) != health.Ignored
}

func (st *state) lifecycleMode(e *endpoint) health.Mode {
	return health.ModeOf(e.Labels, st.network(e.Network).def.Labels)
}

// expireUnknownHealth puts a container in service if its engine does not report on it in time.
func (st *state) expireUnknownHealth(e *endpoint) {
	if e.Lifecycle.Health != health.ContainerUnknown {
		return
	}

	st.spawn(func(a *Agent) {
		sleep(a.runCtx, engineReportTimeout)
		_ = a.do(a.runCtx, func(st *state) {
			if e.Lifecycle.Health == health.ContainerUnknown && a.runCtx.Err() == nil {
				st.setLifecycle(e, e.Lifecycle.Observe(""))
			}
		})
	})
}

// resumeStops resumes waiting for the containers that were stopping when the daemon stopped.
func (st *state) resumeStops() {
	for _, e := range st.endpoints {
		if e.Lifecycle.StopUntil != 0 {
			st.spawn(func(a *Agent) { a.awaitSurvival(a.runCtx, e) })
		}
	}
}

// awaitSurvival puts a container back in service if it outlives its stop timeout. The engine does not
// report the timeout of `docker stop -t`, so a backend must also accept connections.
func (a *Agent) awaitSurvival(ctx context.Context, e *endpoint) {
	var stopUntil int64
	var deadline time.Time // stopUntil on the monotonic clock
	for done := false; !done; {
		var row Row
		var ports []uint16
		err := a.do(ctx, func(st *state) {
			done = !st.endpoints.contains(e) || e.isLost()
			row = e.Row
			for _, service := range servicesOf(st.Cluster.State(), e.Network, e) {
				ports = append(ports, service.ProbePort())
			}
		})
		if err != nil || done {
			return
		}

		if stopUntil != row.Lifecycle.StopUntil {
			stopUntil = row.Lifecycle.StopUntil
			deadline = time.Now().Add(time.Until(time.UnixMilli(stopUntil)))
		}
		remaining := time.Until(deadline)
		if remaining > exitCheckInterval && ctx.Err() == nil {
			sleep(ctx, exitCheckInterval)
			continue
		}

		sleep(ctx, max(survivalCheckInterval, remaining))
		serves := a.acceptsConnections(ctx, &row, ports)
		if ctx.Err() != nil {
			return
		}
		_ = a.do(ctx, func(st *state) {
			signaledAgain := e.Lifecycle.StopUntil != row.Lifecycle.StopUntil
			if done = serves && !signaledAgain; done {
				next := e.Lifecycle
				next.StopUntil = 0
				st.setLifecycle(e, next)
			}
		})
	}
}

// acceptsConnections reports whether an endpoint listens on any of the TCP ports. It is true if there
// is none to try. A port of 0 is skipped.
func (a *Agent) acceptsConnections(ctx context.Context, row *Row, ports []uint16) bool {
	ports = slices.DeleteFunc(ports, func(port uint16) bool { return port == 0 })
	return len(ports) == 0 || slices.ContainsFunc(ports, func(port uint16) bool {
		check := overlay.Health{Kind: overlay.HealthTCP, Port: port}.DefaultHealth()
		ctx, cancel := context.WithTimeout(ctx, check.Timeout)
		defer cancel()
		return a.Workloads.Probe(ctx, row.Namespace, check, health.Target(row.IPs, check)) == nil
	})
}
