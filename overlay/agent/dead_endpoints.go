package agent

import (
	"context"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// A dead endpoint is kept so that a workload of the same name gets the same addresses. This file
// ensures that it never blocks a workload that requests something that it held.

// diedInReboot reports whether the endpoint depends on a namespace or a process of an earlier boot.
func (e *endpoint) diedInReboot(boot string) bool {
	return e.BootID != boot && (e.hasExternalNamespace() || e.PID != 0)
}

// detectDeadEndpoints finds workloads that ended since the last periodic check and may hold something
// that the request needs. A runtime can replace a container faster than that.
func (l *loop) detectDeadEndpoints(ctx context.Context, r overlay.AttachRequest) {
	workload := r.Name
	if len(requestedAddrs(r)) > 0 || !r.MAC.IsZero() || len(r.Publish) > 0 {
		workload = ""
	}

	for {
		// A workload that ends fails its health check, so its record may be changing right now.
		_, busy := l.checkNamespaces(ctx, workload)
		if busy == nil || l.await(ctx, busy, "a pending operation on a workload") != nil {
			return
		}
	}
}

// awaitDeadEndpoints waits until the loss of dead endpoints is on disk, because their addresses
// cannot be reassigned before that. Runtimes start containers right after the daemon has started.
func (l *loop) awaitDeadEndpoints(ctx context.Context, id overlay.NetworkID) error {
	return l.retryWhileBusy(ctx, "the removal of a dead endpoint", func(st *state) (chan struct{}, error) {
		for _, e := range st.endpoints {
			lostHere := e.Network == id && e.isLost()
			// An endpoint that was draining holds its name and ports in every network.
			diedDraining := e.drain != nil && e.diedInReboot(st.Boot)
			if e.changing != nil && (lostHere || diedDraining) {
				return e.changing, nil
			}
		}
		return nil, nil
	})
}

// reclaimRequested drops the lost endpoints that hold one of the requested addresses, in the
// network or on its segment. It keeps the endpoint that has the requester's name and network.
func (st *state) reclaimRequested(n *network, workload string, addrs []netip.Addr) {
	if len(addrs) == 0 {
		return
	}

	requested := func(ip netip.Addr) bool { return slices.Contains(addrs, ip) }
	for id, other := range st.networks {
		if other != n && !onSameSegment(n.def, other.def) {
			continue
		}
		for _, e := range st.endpoints.lost(id) {
			isRequester := other == n && e.Workload == workload
			if !isRequester && slices.ContainsFunc(e.IPs, requested) {
				st.dropLost(e)
			}
		}
	}
}

// onSameSegment reports whether two networks share a parent interface, and so its addresses.
func onSameSegment(a, b overlay.Network) bool {
	return a.IsOnHostSegment() && b.IsOnHostSegment() && a.Parent() != "" && a.Parent() == b.Parent()
}

// isMACInUse reports whether a live endpoint of the network, on any node, has the MAC address.
func (st *state) isMACInUse(n *network, r overlay.AttachRequest, mac overlay.MAC) bool {
	for _, e := range st.endpoints {
		if e.Network == n.def.ID && e.MAC == mac && !e.isLost() {
			return true
		}
	}
	return st.macHolder(n, r, mac) != ""
}
