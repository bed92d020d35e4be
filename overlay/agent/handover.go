package agent

import (
	"context"
	"runtime/trace"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shortage"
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
func (st *state) watch(e *endpoint) {
	if e.PID != 0 {
		st.processes.Watch(st.runCtx, probes.Process{PID: e.PID, Started: e.PIDStartTime})
	}
	st.watchExpiry(e)
	st.expireUnknownHealth(e)

	if e.HostIfName != "" {
		path := e.Namespace.Path
		st.spawn(func(a *Agent) { a.watchHandover(a.runCtx, e, path) })
	}
}

// watchHandover polls until the runtime has moved an endpoint's interface into the namespace at path.
//
// The handover is complete when the interface is up in the workload's namespace. DNS and services
// are set up earlier, as soon as the namespace exists, because the application may start right
// after the interface comes up. If the handover times out, the workload is detached.
func (a *Agent) watchHandover(ctx context.Context, e *endpoint, path string) {
	begin := time.Now()
	var lastInode uint64
	for {
		interval := min(max(handoverMinPoll, time.Since(begin)/handoverPollDivisor), time.Second)
		select {
		case <-ctx.Done():
			return
		case <-time.After(interval):
		}

		ns, link, err := a.Datapath.LinkOf(path, datapath.Owner(e.ID))
		if ns.Inode != 0 && ns.Inode != lastInode {
			path, lastInode = ns.Path, ns.Inode
			_, _ = a.setNamespace(ctx, e, ns)
		}

		if err == nil && a.finishHandover(ctx, e, ns, link) {
			return
		}
		if err != nil && !shortage.Is(err) && time.Since(begin) >= handoverTimeout {
			a.Log.Warn("runtime did not take over the interface; detaching workload",
				"workload", e.Workload, "namespace", path, "err", err)
			a.removeUntilDone(ctx, e)
			return
		}
	}
}

// setNamespace sets an endpoint's namespace, and returns the datapath generation that uses it.
func (a *Agent) setNamespace(ctx context.Context, e *endpoint, ns datapath.NS) (gen uint64, err error) {
	if err := a.do(ctx, func(*state) { e.Namespace = ns }); err != nil {
		return 0, err
	}
	a.observe(ctx, e)
	return a.requestPlan(ctx)
}

// enterSandboxEarly sets up DNS and services in a runtime's namespace before the attach returns, if
// the namespace exists already, and returns it. Otherwise watchHandover does so, racing with the
// application's start.
func (a *Agent) enterSandboxEarly(ctx context.Context, op attachOp) datapath.NS {
	if op.sandbox == "" {
		return datapath.NS{}
	}
	defer trace.StartRegion(ctx, "attach: sandbox").End()

	ns, _, _ := a.Datapath.LinkOf(op.sandbox, datapath.Owner(op.update.Endpoint)) // the link is not there yet
	if ns.Inode == 0 {
		return datapath.NS{}
	}

	if gen, err := a.setNamespace(ctx, op.e, ns); err == nil {
		_ = a.Datapath.Wait(ctx, gen, op.owners...) // the endpoint's own objects exist already
	}
	return ns
}

// finishHandover records the final namespace and name of an endpoint's interface. It reports false
// if the endpoint is busy and the caller must retry.
func (a *Agent) finishHandover(
	ctx context.Context, e *endpoint, ns datapath.NS, link string,
) (done bool) {
	var change Change
	err := a.do(ctx, func(st *state) {
		done = !st.endpoints.contains(e) || e.isLost() || e.drain != nil
		if done || e.changing != nil {
			return
		}

		e.beginChange()
		e.Namespace = ns
		e.IfName = link
		e.HostIfName = ""
		change = st.network(e.Network).changeWithRow(e.Row)
		st.replan()
	})
	if err != nil || change.Put == nil {
		return done
	}

	a.saveOrDefer(change)
	_ = a.do(context.WithoutCancel(ctx), func(st *state) { st.finishChange(e) })
	return true
}
