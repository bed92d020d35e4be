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
	// udpMoveTime is the time for nodes to move UDP flows to other backends. An acknowledgment does not
	// include that, because conntrack entries are deleted in the background.
	udpMoveTime = 250 * time.Millisecond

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

func newDrain() *drain {
	return &drain{shortened: make(chan time.Time, 1), done: make(chan struct{})}
}

// shorten moves the deadline forward to end, unless it is already earlier.
func (d *drain) shorten(end time.Time) {
	select {
	case other := <-d.shortened:
		if other.Before(end) {
			end = other
		}
	default:
	}
	d.shortened <- end
}

// startDrain starts draining an endpoint. The caller must have called beginChange.
func (st *state) startDrain(e *endpoint, grace time.Duration) *drain {
	d := newDrain()
	e.drain = d
	oldRow := e.Row
	end := time.Now().Add(grace)

	st.health.Stop(e.ID)
	e.Health = overlay.HealthLeaving
	e.HealthSince = time.Now().Unix()
	e.DrainDeadline = end.UnixMilli()

	update, err := st.sign(e, e.record())

	rollBack := func(st *state) {
		e.drain = nil
		e.Health = oldRow.Health
		e.HealthSince = oldRow.HealthSince
		e.DrainDeadline = oldRow.DrainDeadline
		e.endChange()
		st.updateHealthChecks(e)
		st.replan()
	}

	st.spawn(func(a *Agent) {
		defer close(d.done)
		if err != nil {
			d.err = err
			_ = a.do(context.Background(), rollBack)
			return
		}

		a.saveOrDefer(update.change)
		d.unacked, d.err = a.announceDrain(a.runCtx, update, drainAckTimeout)
		if err := a.finishDrain(a.runCtx, e, d, end); err != nil {
			d.err = err
		}
	})
	return d
}

// announceDrain publishes the record of a draining endpoint and waits for peers to apply it. It
// returns the nodes that did not acknowledge it in time.
func (a *Agent) announceDrain(runCtx context.Context, update recordUpdate, timeout time.Duration) ([]string, error) {
	gen, err := a.requestPlan(runCtx)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(runCtx, a.ackWait(timeout))
	defer cancel()
	unacked, err := a.records.publishUntil(ctx, update)

	// Errors in individual objects are reported to their owners.
	_ = a.Datapath.Wait(ctx, gen)
	return a.nodeNames(unacked), err
}

// servesUDP reports whether a published port or a service forwards UDP to the endpoint.
func (e *endpoint) servesUDP(cluster *overlay.ClusterState) bool {
	publishesUDP := slices.ContainsFunc(e.Publish, func(p overlay.Publish) bool { return p.Proto == "udp" })
	return publishesUDP || e.isUDPBackend(cluster)
}

// isUDPBackend reports whether a service forwards UDP to the endpoint.
func (e *endpoint) isUDPBackend(cluster *overlay.ClusterState) bool {
	isUDP := func(p overlay.ServicePort) bool { return p.Proto == "udp" }
	for _, service := range servicesOf(cluster, e.Network, e) {
		if slices.ContainsFunc(service.VirtualPorts(), isUDP) {
			return true
		}
	}
	return false
}

// finishDrain waits until the endpoint has no connections or the grace period ends, then deletes
// it. If the agent stops first, draining resumes at the next start.
func (a *Agent) finishDrain(runCtx context.Context, e *endpoint, d *drain, end time.Time) error {
	begin := time.Now()
	a.awaitIdle(runCtx, e, probes.Grace{End: end, Shortened: d.shortened})
	if cutShort := time.Since(begin) < udpReplyTime; !cutShort {
		a.moveUDPFlows(runCtx, e)
	}

	var exists bool
	err := a.do(runCtx, func(st *state) {
		exists = st.endpoints.contains(e)
		if !exists { // its network was removed
			e.endChange()
		}
	})
	if err != nil {
		return overlay.Errorf(overlay.Unavailable,
			"the daemon is stopping; %s receives no new connections and will be detached after the restart",
			e.Workload)
	}
	if !exists {
		return nil
	}

	err = a.deleteEndpoint(runCtx, e)
	_ = a.do(context.Background(), func(st *state) { e.drain = nil })
	return err
}

// awaitIdle waits until the endpoint has no connections or the grace period ends.
func (a *Agent) awaitIdle(runCtx context.Context, e *endpoint, grace probes.Grace) {
	var notBefore time.Time
	_ = a.do(runCtx, func(st *state) {
		if e.servesUDP(st.Cluster.State()) {
			notBefore = time.Now().Add(udpReplyTime)
		}
		if st.planner.table.Zones()[e.Network].HasProxy() {
			notBefore = time.Now().Add(proxyRefreshTime)
		}
	})

	connected := func() (bool, error) {
		if time.Now().Before(notBefore) || e.Namespace.IsVM() { // a VM's connections are not visible
			return true, nil
		}
		return a.Workloads.Connected(e.Namespace, e.IPs)
	}
	grace.Await(runCtx, connected, func(err error) {
		a.Log.Warn("failed to list workload's connections; waiting for the full grace period",
			"workload", e.Workload, "err", err)
	})
}

// moveUDPFlows has all nodes move a backend's UDP flows to other backends. Otherwise the flows would
// lose their datagrams from the removal of its interface until its tombstone has been applied.
func (a *Agent) moveUDPFlows(runCtx context.Context, e *endpoint) {
	var update recordUpdate
	var isBackend bool
	err := a.try(runCtx, func(st *state) (err error) {
		isBackend = st.endpoints.contains(e) && e.isUDPBackend(st.Cluster.State())
		if isBackend {
			e.Health = overlay.HealthDrained
			update, err = st.sign(e, e.record())
		}
		return err
	})
	if err != nil || !isBackend {
		return // the removal meets the same error, and reports it
	}

	a.saveOrDefer(update.change)
	if _, err := a.announceDrain(runCtx, update, removalAckTimeout); err == nil {
		sleep(runCtx, udpMoveTime)
	}
}

// resumeDrains resumes the drains that were in progress when the daemon stopped.
func (st *state) resumeDrains() {
	for _, e := range st.endpoints {
		if e.DrainDeadline == 0 || e.isLost() {
			continue
		}

		end := time.UnixMilli(e.DrainDeadline)
		if latest := time.Now().Add(overlay.MaxGrace); end.After(latest) { // the clock went backwards
			end = latest
		}
		if e.hasExternalNamespace() && e.BootID != st.Boot { // the namespace did not survive the reboot
			end = time.Now()
		}

		d := newDrain()
		e.drain = d
		e.beginChange()
		st.spawn(func(a *Agent) {
			defer close(d.done)
			d.err = a.finishDrain(a.runCtx, e, d, end)
			if d.err != nil && a.runCtx.Err() == nil {
				a.Log.Error("failed to detach drained workload; retrying", "endpoint", e.ID, "err", d.err)
				a.removeUntilDone(a.runCtx, e)
			}
		})
	}
}

// await waits until the endpoint is removed. It returns the nodes that did not acknowledge the
// drain.
func (d *drain) await(ctx context.Context, workload string) ([]string, error) {
	select {
	case <-d.done:
		return d.unacked, d.err
	case <-ctx.Done():
		return nil, overlay.Errorf(overlay.Unavailable,
			"gave up waiting for the connections of %s to close: %w; it receives no new connections and will be detached when they close or the grace period ends (use --grace 0 to detach it now)",
			workload, context.Cause(ctx))
	}
}
