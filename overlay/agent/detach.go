package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// Detach disconnects a workload from a network, or from all networks if none is specified. A
// service backend is drained first: once peers have stopped sending it new connections, the
// established ones get a grace period. Detach does not need a manager.
func (a *Agent) Detach(
	ctx context.Context, r overlay.DetachRequest,
) (reply overlay.DetachReply, err error) {
	if err := r.Validate(); err != nil {
		return reply, err
	}

	matches, err := a.endpointsOf(ctx, r.Name, r.Network)
	if err != nil {
		return reply, err
	}
	if len(matches) == 0 {
		if r.Network != "" {
			return reply, overlay.Errorf(overlay.NotFound,
				"%s is not attached to network %s on this node; list local endpoints with `heddle endpoint ls --local`",
				r.Name, r.Network)
		}
		return reply, overlay.Errorf(overlay.NotFound,
			"%s is not attached on this node; list local endpoints with `heddle endpoint ls --local`",
			r.Name)
	}

	grace := defaultGrace
	if r.Grace != nil {
		grace = *r.Grace
	}
	if grace == 0 { // as runtimes request when a container has exited
		for _, e := range matches {
			a.awaitUnsent(ctx, e.ID)
		}
	}
	reply.Silent, err = a.removeEndpoints(ctx, matches, grace)
	for _, e := range matches {
		a.movePorts(ctx, e)
	}
	return reply, err
}

// endpointsOf returns a workload's endpoints in the network ref, or in all networks if ref is
// empty.
func (a *Agent) endpointsOf(ctx context.Context, name, ref string) (matches []*endpoint, err error) {
	err = a.do(ctx, func(st *state) {
		var networks []*network
		for _, e := range st.endpoints {
			if e.Workload == name {
				matches = append(matches, e)
				networks = append(networks, st.network(e.Network))
			}
		}

		if ref != "" {
			n, err := findAmong(st.Cluster.State(), ref, networks)
			matches = slices.DeleteFunc(matches, func(e *endpoint) bool {
				return err != nil || e.Network != n.def.ID
			})
		}
	})
	return matches, err
}

// removeEndpoints removes endpoints concurrently, so that their grace periods overlap. It returns
// the nodes that did not acknowledge the drain, and the first error.
func (a *Agent) removeEndpoints(
	ctx context.Context, all []*endpoint, grace time.Duration,
) (unacked []string, err error) {
	perEndpoint := make([][]string, len(all))
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, e := range all {
		wg.Go(func() { perEndpoint[i], errs[i] = a.removeEndpoint(ctx, e, grace) })
	}
	wg.Wait()

	unacked = slices.Concat(perEndpoint...)
	slices.Sort(unacked)
	return slices.Compact(unacked), firstError(errs...)
}

// removeEndpoint removes an endpoint after any pending operation on it has finished. If it is
// already draining, the shorter grace period applies. An endpoint that is already gone is not an
// error.
func (a *Agent) removeEndpoint(
	ctx context.Context, e *endpoint, grace time.Duration,
) ([]string, error) {
	for {
		var exists bool
		var draining *drain
		var busy chan struct{}
		err := a.do(ctx, func(st *state) {
			exists = st.endpoints.contains(e)
			if exists {
				draining, busy = st.beginRemoval(e, grace)
			}
		})
		if err != nil || !exists {
			return nil, err
		}

		if draining != nil {
			httpjson.Waiting(ctx, "the connections of "+e.Workload+" to close")
			return draining.await(ctx, e.Workload)
		}
		if busy == nil {
			httpjson.Waiting(ctx, "the other participants to remove "+e.Workload)
			return nil, a.deleteEndpoint(ctx, e)
		}

		if err := a.await(ctx, busy, "a pending operation on "+e.Workload); err != nil {
			return nil, err
		}
	}
}

// beginRemoval is the part of removeEndpoint that runs in the loop. It returns the drain or the pending
// operation to wait for. If both are nil, it has called beginChange and the caller must delete e.
func (st *state) beginRemoval(e *endpoint, grace time.Duration) (draining *drain, busy chan struct{}) {
	if e.drain != nil {
		e.drain.shorten(time.Now().Add(grace))
		return e.drain, nil
	}
	if e.changing != nil {
		return nil, e.changing
	}

	e.beginChange()
	mayDrain := grace != noDrain && e.state == overlay.EndpointReady
	if mayDrain && st.endpoints.hasClients(e, st.network(e.Network), st.Cluster.State()) {
		return st.startDrain(e, grace), nil
	}
	return nil, nil
}

// deleteEndpoint deletes an endpoint from the disk, and then from the state, the kernel and the
// peers. The caller must have called beginChange.
func (a *Agent) deleteEndpoint(ctx context.Context, e *endpoint) error {
	uncancelable := context.WithoutCancel(ctx) // finish even if the caller gives up
	connections, watch := a.closeConnections(uncancelable, e)
	defer a.watchDetached(e, watch)
	pluginErr := a.links.remove(uncancelable, e)

	var tombstone recordUpdate
	err := a.try(uncancelable, func(st *state) (err error) {
		if tombstone, err = st.signDeletion(e, connections); err != nil {
			e.isClosing = false
			e.endChange()
		}
		return err
	})
	if err != nil {
		return err
	}

	a.saveOrDefer(tombstone.change)

	var gen uint64
	var isSupported bool
	err = a.do(uncancelable, func(st *state) {
		defer e.endChange()
		n := st.network(e.Network)
		isSupported = st.kernelSupports(n.def)
		st.unregister(e, n)
		gen = st.replan()
	})
	if err != nil {
		return err
	}

	_, publishErr := a.records.publish(ctx, tombstone)
	datapathErr := a.Datapath.Wait(ctx, gen, e.owners()...)
	if !isSupported && ctx.Err() == nil { // the network fails for as long as it has other endpoints
		datapathErr = nil
	}
	a.leases.releaseIdle(uncancelable, e.Network)
	return firstError(publishErr, datapathErr, pluginErr)
}

// signDeletion signs an endpoint's tombstone. The resulting change deletes the endpoint's row, and
// stores the freed addresses with the tombstone.
func (st *state) signDeletion(e *endpoint, connections overlay.Connections) (recordUpdate, error) {
	update, err := st.sign(e, e.tombstone(connections))
	if err != nil {
		return update, err
	}

	change := &update.change
	change.Put = nil
	change.Delete = append(change.Delete, e.ID)
	tombstone := &change.Records[len(change.Records)-1]
	tombstone.Released = e.IPs
	if e.state != overlay.EndpointPending {
		tombstone.Workload = e.Workload
		st.former.add(e.Workload)
	}
	return update, nil
}

// unregister removes an endpoint from the state and frees its addresses.
func (st *state) unregister(e *endpoint, n *network) {
	st.health.Stop(e.ID)
	delete(st.endpoints, e.ID)
	st.rememberDrain(e)
	n.addrs.MarkReleased(e.IPs)

	if e.state != overlay.EndpointPending {
		st.logRoutineEvent(e, "detached")
	}
	if e.state == overlay.EndpointReady {
		n.lingerUntil = time.Now().Add(lingerTime)
	}
}

// processEnded detaches the workloads that were tied to a process.
func (a *Agent) processEnded(ctx context.Context, p probes.Process) {
	var matches []*endpoint
	_ = a.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			if e.PID == p.PID && e.PIDStartTime == p.Started {
				matches = append(matches, e)
			}
		}
	})

	for _, e := range matches {
		a.removeUntilDone(ctx, e)
	}
}

// removeUntilDone retries removing the endpoint until it succeeds or ctx is done.
func (a *Agent) removeUntilDone(ctx context.Context, e *endpoint) {
	for {
		_, err := a.removeEndpoint(ctx, e, defaultGrace)
		if err == nil || ctx.Err() != nil {
			return
		}
		lasting.Error(a.Log, maintenanceInterval, "failed to detach workload; retrying", "endpoint", e.ID, "err", err)
		sleep(ctx, maintenanceInterval)
	}
}

// DetachAll detaches all local endpoints from cluster networks, without a grace period.
func (a *Agent) DetachAll(ctx context.Context) error {
	var all []*endpoint
	err := a.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			if st.network(e.Network).def.Scope() != overlay.ScopeNode {
				all = append(all, e)
			}
		}
	})
	if err != nil {
		return err
	}

	_, err = a.removeEndpoints(ctx, all, noDrain)
	return err
}
