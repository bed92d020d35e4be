package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/maintenance"
)

// This file ends the drains of a rollout that was killed, where they would keep a service down. See
// docs/dev/decisions/0108-a-drained-workload.md.

const (
	drainLeaseTime     = 5 * time.Second
	drainLeaseInterval = time.Second
)

// LeaseDrain drains a container, now or when it starts, or renews that lease. running are its endpoints.
// It leaves an operator's drain as it is.
func (a *Agent) LeaseDrain(ctx context.Context, containerID string, running []overlay.EndpointID) error {
	if err := a.awaitContainer(ctx, containerID, true); err != nil {
		return err
	}

	var inService []overlay.EndpointID
	err := a.do(ctx, func(st *state) {
		for _, id := range running {
			e := st.endpoints[id]
			if e == nil {
				continue
			}
			st.nameAwaited(containerID, e.Workload)
			st.renewDrainLease(e)
			if !e.Lifecycle.Drained {
				inService = append(inService, id)
			}
		}
	})
	if err != nil || len(inService) == 0 {
		return err
	}
	defer a.drainLeased.Send()
	return a.changeDrain(ctx, inService, drainChange{drained: true, leased: true})
}

func (st *state) renewDrainLease(e *endpoint) {
	e.drainLeaseEnd = time.Now().Add(drainLeaseTime)
	st.drainLeased.Send()
}

// inheritDrainLease keeps the drain that a new endpoint takes from its workload from passing for an operator's.
func (st *state) inheritDrainLease(e *endpoint) {
	for _, other := range st.endpoints {
		if e.isSameRun(other) && other.Lifecycle.Leased {
			e.Lifecycle.Leased, e.drainLeaseEnd = true, other.drainLeaseEnd
		}
	}
}

// endAbandonedDrains polls while there are leases, because nothing reports when a server starts to listen.
func (a *Agent) endAbandonedDrains(ctx context.Context) {
	due := time.After(drainLeaseTime) // a rollout may outlast a restart of the daemon
	for {
		var leased <-chan struct{}
		if due == nil {
			leased = a.drainLeased
		}
		select {
		case <-ctx.Done():
			return
		case <-leased:
		case <-due:
		}

		var abandoned map[string][]overlay.EndpointID
		var hasLeases bool
		if a.do(ctx, func(st *state) { abandoned, hasLeases = st.abandonedDrains() }) != nil {
			return
		}
		for name, ids := range abandoned {
			if progress, err := a.Progress(ctx, ids); err != nil || progress.Readiness != overlay.ReadinessReady {
				continue
			}
			if err := a.changeDrain(ctx, ids, drainChange{leased: true}); err != nil {
				lasting.Warn(a.Log, drainLeaseInterval, "failed to end the drain of an interrupted rollout", "workload", name, "err", err)
			}
		}

		if due = nil; hasLeases {
			due = time.After(drainLeaseInterval)
		}
	}
}

// abandonedDrains returns, by workload, the endpoints whose lease has expired and for which no replica on
// this node serves. Replicas whose own lease has expired do not count, so that all of them return.
func (st *state) abandonedDrains() (abandoned map[string][]overlay.EndpointID, hasLeases bool) {
	var expired, serving []*endpoint
	for _, e := range st.endpoints {
		switch {
		case e.isLost():
		case time.Now().Before(e.drainLeaseEnd) && e.Lifecycle.Drained:
			hasLeases = true
		case e.Lifecycle.Leased && e.Lifecycle.Drained:
			hasLeases, expired = true, append(expired, e)
		case !e.Lifecycle.Leased && !e.Lifecycle.Drained:
			serving = append(serving, e)
		}
	}

	abandoned = map[string][]overlay.EndpointID{}
	for _, e := range expired {
		standsIn := func(other *endpoint) bool { return maintenance.ShareComposeService(e.Labels, other.Labels) }
		if !slices.ContainsFunc(serving, standsIn) {
			abandoned[e.Workload] = append(abandoned[e.Workload], e.ID)
		}
	}
	return abandoned, hasLeases
}
