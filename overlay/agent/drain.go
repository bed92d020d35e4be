package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
)

const (
	// defaultGrace is the default time for established connections to close.
	defaultGrace = 10 * time.Second
	// drainAckTimeout is the time for peers to acknowledge a drain and stop sending new
	// connections.
	drainAckTimeout = time.Second
	// proxyRefreshTime is the time for proxies to look up the backends again. It exceeds the DNS
	// TTL.
	proxyRefreshTime = 3 * time.Second
	// udpReplyTime is the time to answer UDP requests that the workload has already read, which no
	// socket shows.
	udpReplyTime = 500 * time.Millisecond

	noDrain = -time.Second // skips draining, including its announcement
)

// drain tracks a draining endpoint. The endpoint is announced as leaving so that it receives no new
// connections, and is removed after a grace period.
type drain struct {
	shortened chan time.Time // carries an earlier deadline; capacity 1
	done      chan struct{}  // closed when the removal has succeeded or failed
	unacked   []string       // nodes that did not acknowledge; like err, valid after done
	err       error
}

// shorten moves the deadline forward to end, unless it is already earlier.
func (l *drain) shorten(end time.Time) {
	select {
	case other := <-l.shortened:
		if other.Before(end) {
			end = other
		}
	default:
	}
	l.shortened <- end
}

// startDrain starts draining an endpoint. The caller must have called beginChange.
func (st *state) startDrain(e *endpoint, grace time.Duration) *drain {
	l := &drain{shortened: make(chan time.Time, 1), done: make(chan struct{})}
	e.drain = l
	before, end := e.Row, time.Now().Add(grace)
	st.health.Stop(e.ID)
	e.Health, e.HealthSince, e.DrainDeadline = overlay.HealthLeaving, time.Now().Unix(), end.UnixMilli()
	n := st.network(e.Network)
	previous := n.records.Newest(e.ID)
	s, err := st.sign(e, e.record())
	st.spawn(func(a *Agent) {
		defer close(l.done)
		if err == nil {
			err = a.save(s.change)
		}
		if err != nil { // roll back
			l.err = err
			a.skipRecord(s.Statement)
			_ = a.do(context.Background(), func(st *state) {
				n.records.Restore(previous)
				e.drain = nil
				e.Health, e.HealthSince, e.DrainDeadline = before.Health, before.HealthSince, before.DrainDeadline
				e.endChange()
				st.updateHealthChecks(e)
				st.replan()
			})
			return
		}
		l.unacked, l.err = a.announceDrain(a.runCtx, s)
		if err := a.finishDrain(a.runCtx, e, l, end); err != nil {
			l.err = err
		}
	})
	return l
}

// announceDrain publishes the record of a draining endpoint and waits for peers to apply it. It
// returns the nodes that did not acknowledge it in time.
func (a *Agent) announceDrain(runCtx context.Context, s statement) ([]string, error) {
	var gen uint64
	if err := a.do(runCtx, func(st *state) { gen = st.replan() }); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(runCtx, a.ackWait(drainAckTimeout))
	defer cancel()
	unacked, err := a.records.publishUntil(ctx, s)
	// Errors in individual objects are reported to their owners.
	_ = a.Datapath.Wait(ctx, gen)
	return unacked, err
}

// servesUDP reports whether a published port or a service forwards UDP to the endpoint.
func (e *endpoint) servesUDP(f *overlay.ClusterState) bool {
	published := func(p overlay.Publish) bool { return p.Proto == "udp" }
	virtual := func(p overlay.ServicePort) bool { return p.Proto == "udp" }
	return slices.ContainsFunc(e.Publish, published) ||
		slices.ContainsFunc(servicesOf(f, e.Network, e), func(s overlay.Service) bool {
			return slices.ContainsFunc(s.VirtualPorts(), virtual)
		})
}

// finishDrain waits until the endpoint has no connections or the grace period ends, then deletes
// it. If the agent stops first, draining resumes at the next start.
func (a *Agent) finishDrain(runCtx context.Context, e *endpoint, l *drain, end time.Time) error {
	var notBefore time.Time
	_ = a.do(runCtx, func(st *state) {
		if e.servesUDP(st.Cluster.State()) {
			notBefore = time.Now().Add(udpReplyTime)
		}
		if st.planner.table.Zones()[e.Network].HasProxy() {
			notBefore = time.Now().Add(proxyRefreshTime)
		}
	})
	probes.Grace{End: end, Shortened: l.shortened}.Await(runCtx, func() (bool, error) {
		if time.Now().Before(notBefore) || e.Namespace.IsVM() { // a VM's connections are not visible
			return true, nil
		}
		return a.Workloads.Connected(e.Namespace, e.IPs)
	}, func(err error) {
		a.Log.Warn("failed to list workload's connections; waiting for the full grace period",
			"workload", e.Workload, "err", err)
	})
	exists := false
	if a.do(runCtx, func(st *state) {
		if exists = st.endpoints[e.ID] == e; !exists { // its network was removed
			e.endChange()
		}
	}) != nil {
		return overlay.Errorf(overlay.Unavailable,
			"the daemon is stopping; %s receives no new connections and will be detached after the restart",
			e.Workload)
	}
	if !exists {
		return nil
	}
	err := a.deleteEndpoint(runCtx, e)
	_ = a.do(context.Background(), func(st *state) { e.drain = nil })
	return err
}

// resumeDrains resumes the drains that were in progress when the daemon stopped.
func (st *state) resumeDrains() {
	for _, e := range st.endpoints {
		if e.DrainDeadline == 0 || e.state == overlay.EndpointLost {
			continue
		}
		end := time.UnixMilli(e.DrainDeadline)
		if latest := time.Now().Add(overlay.MaxGrace); end.After(latest) { // the clock went backwards
			end = latest
		}
		if e.hasExternalNamespace() && e.BootID != st.Boot { // the namespace did not survive the reboot
			end = time.Now()
		}
		l := &drain{shortened: make(chan time.Time, 1), done: make(chan struct{})}
		e.drain = l
		e.beginChange()
		st.spawn(func(a *Agent) {
			defer close(l.done)
			if l.err = a.finishDrain(a.runCtx, e, l, end); l.err != nil && a.runCtx.Err() == nil {
				a.Log.Error("failed to detach drained workload; retrying", "endpoint", e.ID,
					"err", l.err)
				a.removeUntilDone(a.runCtx, e)
			}
		})
	}
}

// await waits until the endpoint is removed. It returns the nodes that did not acknowledge the
// drain.
func (l *drain) await(ctx context.Context, workload string) ([]string, error) {
	select {
	case <-l.done:
		return l.unacked, l.err
	case <-ctx.Done():
		return nil, overlay.Errorf(overlay.Unavailable,
			"gave up waiting for the connections of %s to close: %w; it receives no new connections and will be detached when they close or the grace period ends (use --grace 0 to detach it now)",
			workload, context.Cause(ctx))
	}
}
