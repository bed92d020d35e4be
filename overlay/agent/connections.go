package agent

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// The node that removes an endpoint is the only one that can see its sockets. Its tombstone tells the others
// whether they have anything to reset (decision 105).

// ConnectionWatch follows the TCP connections of a workload.
type ConnectionWatch interface {
	// Check reports whether a process has one open, and else whether the FIN of a closed one is unacknowledged.
	Check() (isOpen, isClosing bool, err error)
	Close()
}

const (
	// finTime covers a delayed acknowledgment, or the first retransmission of a FIN.
	finTime = 300 * time.Millisecond
	// closingTime is how long a backend stays attached for the resets of its clients.
	closingTime          = 500 * time.Millisecond
	detachedPollInterval = 250 * time.Millisecond
)

// closeConnections ends the translated connections of an endpoint that is about to be deleted, and returns what
// has become of the others. If they are open, it also returns their watch.
func (a *Agent) closeConnections(ctx context.Context, e *endpoint) (overlay.Connections, ConnectionWatch) {
	var row Row
	var known, withoutPath overlay.Connections
	var isVisible bool
	_ = a.do(ctx, func(st *state) {
		row, withoutPath = e.Row, e.connectionsWithoutPath(st.Boot)
		known, isVisible = st.knownConnections(e)
	})
	if row.Namespace.IsVM() && known == overlay.ConnectionsOpen {
		// A virtual machine that was switched off or has crashed has sent no FIN.
		if hasStopped, _ := a.Workloads.HasGuestStopped(row.IfName); hasStopped {
			return overlay.ConnectionsLost, nil
		}
	}
	if !isVisible {
		return known, nil
	}

	watch, err := a.Workloads.WatchConnections(row.Namespace, row.IPs)
	if overlay.KindOf(err) == overlay.NotFound {
		return withoutPath, nil
	}
	if err != nil {
		return "", nil
	}

	state := settle(ctx, watch, overlay.ConnectionsLost, finTime)
	if state == overlay.ConnectionsOpen && a.withdraw(ctx, e) {
		state = settle(ctx, watch, overlay.ConnectionsOpen, closingTime)
	}
	if state != overlay.ConnectionsOpen {
		watch.Close()
		return state, nil
	}
	return state, watch
}

// knownConnections returns the state of an endpoint's connections, unless its sockets must show it.
func (st *state) knownConnections(e *endpoint) (_ overlay.Connections, isVisible bool) {
	switch {
	case e.isMigrating:
		return "", false
	case e.isLost() || e.diedInReboot(st.Boot):
		return e.connectionsWithoutPath(st.Boot), false
	case e.state == overlay.EndpointPending:
		return overlay.ConnectionsClosed, false
	case e.Namespace.IsVM() || e.isDevice():
		return overlay.ConnectionsOpen, false
	}
	awaitsNamespace := e.HostIfName != "" && e.Namespace.Inode == 0
	return "", !awaitsNamespace
}

// connectionsWithoutPath returns the state of the connections in a namespace that cannot be opened any more. It
// may live on under another path, unless the path was a container's.
func (e *endpoint) connectionsWithoutPath(boot string) overlay.Connections {
	isContainer := e.AddressesNotKept || e.Container.ID != "" || e.Labels[plugin.LabelContainer] != ""
	if isContainer || e.diedInReboot(boot) {
		return overlay.ConnectionsLost
	}
	return overlay.ConnectionsOpen
}

// settle returns the state of the connections once it is no longer passing, or the time is up.
func settle(ctx context.Context, watch ConnectionWatch, passing overlay.Connections, limit time.Duration) overlay.Connections {
	for end := time.Now().Add(limit); ; sleep(ctx, unsentPollInterval) {
		if state := check(watch); state != passing || time.Now().After(end) {
			return state
		}
	}
}

// check returns what would become of the connections if the endpoint were deleted now.
func check(watch ConnectionWatch) overlay.Connections {
	switch isOpen, isClosing, err := watch.Check(); {
	case err != nil:
		return ""
	case isOpen:
		return overlay.ConnectionsOpen
	case isClosing:
		return overlay.ConnectionsLost
	}
	return overlay.ConnectionsClosed
}

// withdraw removes the translations that lead to an endpoint while their resets can still reach it. It reports
// whether there were any.
func (a *Agent) withdraw(ctx context.Context, e *endpoint) (hadAny bool) {
	var update recordUpdate
	var isBackend bool
	err := a.try(ctx, func(st *state) (err error) {
		// Only a drain is resumed after a crash, so no other removal may leave such a record behind.
		isBackend = e.DrainDeadline != 0 && len(servicesOf(st.Cluster.State(), e.Network, e)) > 0
		e.isClosing = isBackend || e.hadPorts || len(e.Publish) > 0
		if hadAny = e.isClosing; hadAny {
			st.replan()
		}
		if isBackend {
			update, err = st.sign(e, e.record())
		}
		return err
	})
	if err == nil && isBackend {
		a.saveOrDefer(update.change)
		_, _ = a.announceDrain(ctx, update, removalAckTimeout) // the removal meets the same error, and reports it
	}
	return hadAny
}

// watchDetached takes over the watch of an endpoint that has been deleted with open connections.
func (a *Agent) watchDetached(e *endpoint, watch ConnectionWatch) {
	if watch == nil {
		return
	}

	var isWatched bool
	_ = a.do(a.runCtx, func(st *state) {
		n := st.networks[e.Network]
		if isWatched = !st.endpoints.contains(e) && n != nil && n.def.SpansNodes(); !isWatched {
			return
		}

		// The peers have forgotten an earlier workload with this address.
		at := keyOfDetached(e.Network, e.IPs)
		if stopEarlier := st.detached[at]; stopEarlier != nil {
			stopEarlier()
		}
		ctx, cancel := context.WithCancel(st.runCtx)
		st.detached[at] = cancel
		st.spawn(func(a *Agent) {
			defer cancel()
			a.awaitClosed(ctx, e, watch)
		})
	})
	if !isWatched {
		watch.Close()
	}
}

// detachedKey is the first address of a workload in a network.
type detachedKey struct {
	network overlay.NetworkID
	addr    netip.Addr
}

func keyOfDetached(network overlay.NetworkID, ips []netip.Addr) detachedKey {
	if len(ips) == 0 {
		return detachedKey{network: network}
	}
	return detachedKey{network: network, addr: ips[0]}
}

// awaitClosed tells the other nodes when a detached workload no longer has its connections, as when it stops.
func (a *Agent) awaitClosed(ctx context.Context, e *endpoint, watch ConnectionWatch) {
	state := overlay.ConnectionsOpen
	for state == overlay.ConnectionsOpen && ctx.Err() == nil {
		sleep(ctx, detachedPollInterval)
		state = check(watch)
	}
	watch.Close()
	if ctx.Err() == nil && state != "" {
		a.reportLost(ctx, e)
	}
}

// reportLost replaces the tombstone of an endpoint, if this node still takes part in its network.
func (a *Agent) reportLost(ctx context.Context, e *endpoint) {
	var update recordUpdate
	var isSigned bool
	err := a.try(ctx, func(st *state) (err error) {
		delete(st.detached, keyOfDetached(e.Network, e.IPs))
		if n := st.networks[e.Network]; n != nil && n.isParticipant(st.Self) && !st.isTornDown(n) {
			update, err = st.signDeletion(e, overlay.ConnectionsLost)
			isSigned = err == nil
		}
		return err
	})
	if isSigned {
		a.saveOrDefer(update.change)
		_, err = a.records.publish(a.runCtx, update)
	}
	if err != nil && ctx.Err() == nil {
		a.Log.Warn("failed to report that a detached workload has stopped; its peers' connections may hang", "workload", e.Workload, "err", err)
	}
}
