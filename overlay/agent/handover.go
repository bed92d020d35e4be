package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
)

const (
	// handoverTimeout is how long a runtime has to move an interface into its namespace.
	handoverTimeout = 2 * time.Minute
	// The polling interval starts at handoverMinPoll and grows to the elapsed time divided by
	// handoverPollDivisor.
	handoverMinPoll     = 2 * time.Millisecond
	handoverPollDivisor = 64
	handoverPrefix      = "heddle-" // name prefix of interfaces awaiting handover
)

// handoverIfName returns the name that an endpoint's interface has on the host until the runtime
// moves it.
func handoverIfName(id overlay.EndpointID) string { return handoverPrefix + string(id)[:8] }

// watch starts watching an endpoint's process, its expiry and, during a handover, its interface.
//
// The handover is complete when the interface is up in the workload's namespace. DNS and services
// are set up earlier, as soon as the namespace exists, because the application may start right
// after the interface comes up. If the handover times out, the workload is detached.
func (st *state) watch(e *endpoint) {
	if e.PID != 0 {
		st.processes.Watch(st.runCtx, probes.Process{PID: e.PID, Started: e.PIDStartTime})
	}
	st.watchExpiry(e)
	if e.HostIfName == "" {
		return
	}
	path, owner := e.Namespace.Path, datapath.Owner(e.ID)
	st.spawn(func(a *Agent) {
		seen := uint64(0)
		for begin := time.Now(); ; {
			poll := min(max(handoverMinPoll, time.Since(begin)/handoverPollDivisor), time.Second)
			select {
			case <-a.runCtx.Done():
				return
			case <-time.After(poll):
			}
			ns, link, err := a.Datapath.LinkOf(path, owner)
			if ns.Inode != 0 && ns.Inode != seen {
				path, seen = ns.Path, ns.Inode
				_ = a.do(a.runCtx, func(st *state) { e.Namespace = ns; st.replan() })
			}
			if err != nil && time.Since(begin) < handoverTimeout {
				continue
			}
			if err != nil {
				a.Log.Warn("runtime did not take over the interface; detaching workload",
					"workload", e.Workload, "namespace", path, "err", err)
				a.removeUntilDone(a.runCtx, e)
				return
			}
			if a.finishHandover(a.runCtx, e, ns, link) {
				return
			}
		}
	})
}

// enterSandboxEarly sets up DNS and services in a runtime's namespace before the attach returns, if
// the namespace exists already. Otherwise watch does so, in a race with the application's start.
func (a *Agent) enterSandboxEarly(ctx context.Context, op attachOp) {
	if op.sandbox == "" {
		return
	}
	ns, _, _ := a.Datapath.LinkOf(op.sandbox, datapath.Owner(op.Endpoint)) // the link is not there yet
	if ns.Inode == 0 {
		return
	}

	var gen uint64
	if a.do(ctx, func(st *state) { op.e.Namespace = ns; gen = st.replan() }) == nil {
		_ = a.Datapath.Wait(ctx, gen, op.owners...) // the endpoint's own objects exist already
	}
}

// finishHandover records the final namespace and name of an endpoint's interface. It reports false
// if the endpoint is busy and the caller must retry.
func (a *Agent) finishHandover(
	ctx context.Context, e *endpoint, ns datapath.NS, link string,
) (done bool) {
	var c Change
	if a.do(ctx, func(st *state) {
		if done = st.endpoints[e.ID] != e || e.state == overlay.EndpointLost ||
			e.drain != nil; done || e.changing != nil {
			return
		}
		e.beginChange()
		e.Namespace, e.IfName, e.HostIfName = ns, link, ""
		row := e.Row
		c = st.network(e.Network).change()
		c.Put = &row
		st.replan()
	}) != nil || c.Put == nil {
		return done
	}
	if err := a.save(c); err != nil {
		a.Log.Error("failed to save workload's namespace; it will be looked up again at the next start",
			"workload", c.Put.Workload, "err", err)
	}
	_ = a.do(context.WithoutCancel(ctx), func(st *state) { e.endChange() })
	return true
}
