package agent

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/services/health"
)

const lostEndpointTTL = 10 * time.Minute // how long a lost endpoint's addresses are kept

// markLostAfterReboot marks the endpoints that did not survive a reboot as lost. Their namespaces
// cannot be checked by inode, because the new kernel may have reused the numbers.
func (st *state) markLostAfterReboot() {
	for _, e := range st.endpoints {
		if !e.isLost() && e.diedInReboot(st.Boot) && e.DrainDeadline == 0 {
			st.markLost(e)
		}
	}
}

// watchNamespaces periodically checks for namespaces that were deleted or replaced.
func (a *Agent) watchNamespaces(ctx context.Context) {
	a.poll(ctx, probes.NamespacePollInterval, func() bool {
		external, _ := a.checkNamespaces(ctx, "")
		return external
	})
}

// checkNamespaces checks the namespaces of one workload, or of all if workload is empty. It reports
// whether any endpoint is in a namespace that heddle did not create. If an endpoint has lost its
// namespace but is being updated, it also returns the channel to wait on before checking again.
func (l *loop) checkNamespaces(ctx context.Context, workload string) (external bool, busy chan struct{}) {
	namespaces := map[overlay.EndpointID]datapath.NS{}
	_ = l.do(ctx, func(st *state) {
		for id, e := range st.endpoints {
			if !e.hasExternalNamespace() {
				continue
			}
			external = true

			selected := workload == "" || e.Workload == workload
			awaitsHandover := e.HostIfName != ""
			if selected && e.state == overlay.EndpointReady && !awaitsHandover {
				namespaces[id] = e.Namespace
			}
		}
	})

	gone := probes.Missing(namespaces, l.Datapath.Inode)
	if len(gone) == 0 {
		return external, nil
	}

	_ = l.do(ctx, func(st *state) {
		for _, id := range gone {
			e := st.endpoints[id]
			if e == nil || e.Namespace != namespaces[id] {
				continue // it was removed or moved in the meantime
			}
			if e.state == overlay.EndpointReady && e.drain == nil && e.changing != nil {
				busy = e.changing
			}
			st.namespaceGone(e)
		}
	})
	return external, busy
}

// namespaceGone handles the loss of an endpoint's namespace, unless the endpoint is busy.
func (st *state) namespaceGone(e *endpoint) {
	if e.state != overlay.EndpointReady || e.changing != nil {
		return
	}

	if e.AddressesNotKept { // the engine failed to detach it
		st.Log.Info("container's namespace is gone; detaching it",
			"workload", e.Workload, "namespace", e.Namespace.Path, "addrs", e.IPs)
		st.spawn(func(a *Agent) { a.removeUntilDone(a.runCtx, e) })
		return
	}
	st.markLost(e)
}

// markLost removes an endpoint whose namespace is gone from the kernel and from the peers, but
// keeps its addresses for a workload of the same name. It also ends any change that the caller has
// begun.
func (st *state) markLost(e *endpoint) {
	st.logDelayedAttach(e)
	st.Log.Warn("workload's namespace is gone; keeping its addresses for a workload of the same name",
		"namespace", e.Namespace.Path, "for", lostEndpointTTL, journal.Event(st.endpointEvent(e, "lost")))
	if e.changing == nil {
		e.beginChange()
	}

	e.state = overlay.EndpointLost
	e.LostAt, e.lostSince = time.Now().Unix(), time.Now()
	e.Health = ""
	e.HealthSince = 0
	e.CheckedHealth, e.Lifecycle = "", health.Lifecycle{}
	st.health.Stop(e.ID)
	st.network(e.Network).lingerUntil = time.Now().Add(lingerTime)
	st.replan()

	update, err := st.sign(e, e.tombstone(e.connectionsWithoutPath(st.Boot)))
	if err != nil {
		st.Log.Error("failed to sign tombstone of lost endpoint", "endpoint", e.ID, "err", err)
		e.endChange()
		return
	}

	st.spawn(func(a *Agent) {
		a.saveOrDefer(update.change)
		if err := a.links.remove(a.runCtx, e); err != nil {
			a.Log.Warn("failed to remove lost endpoint from its network plugin",
				"workload", e.Workload, "err", err)
		}
		_ = a.do(context.Background(), func(st *state) { e.endChange() })

		if _, err := a.records.publish(a.runCtx, update); err != nil {
			a.Log.Error("failed to publish tombstone of lost endpoint",
				"endpoint", update.Endpoint, "err", err)
		}
	})
}

// dropLost frees the addresses of a lost endpoint. Every later change to the network also deletes
// its row, so the disk never holds both it and the next user of the addresses.
func (st *state) dropLost(e *endpoint) {
	n := st.network(e.Network)
	delete(st.endpoints, e.ID)
	st.former.add(e.Workload)
	n.addrs.MarkReleased(e.IPs)
	n.pendingDeletes = append(n.pendingDeletes, e.ID)

	change := n.change()
	st.spawn(func(a *Agent) {
		a.saveOrDefer(change)
	})
}

// reclaimLostAddresses drops the lost endpoints that hold one of addrs or, if addrs is empty, up to
// want of them. It reports whether it dropped any.
func (st *state) reclaimLostAddresses(n *network, want int, addrs []netip.Addr) (dropped bool) {
	for _, e := range st.endpoints.lost(n.def.ID) {
		requested := slices.ContainsFunc(e.IPs, func(ip netip.Addr) bool {
			return slices.Contains(addrs, ip)
		})
		anyWillDo := want > 0 && len(addrs) == 0
		if requested || anyWillDo {
			st.dropLost(e)
			want--
			dropped = true
		}
	}
	return dropped
}

// lostFor returns how long the endpoint has been lost. It prefers the monotonic clock, because many hosts
// set their time just after a boot, while all their endpoints are lost.
func (e *endpoint) lostFor() time.Duration {
	return time.Since(cmp.Or(e.lostSince, time.Unix(e.LostAt, 0))).Abs()
}
