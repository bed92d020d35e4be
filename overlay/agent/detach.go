package agent

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
	"github.com/heddle-net/heddle/overlay/agent/records"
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
	reply.Silent, err = a.removeEndpoints(ctx, matches, grace)
	return reply, err
}

// endpointsOf returns a workload's endpoints in the network ref, or in all networks if ref is
// empty.
func (a *Agent) endpointsOf(ctx context.Context, name, ref string) (matches []*endpoint, err error) {
	err = a.do(ctx, func(st *state) {
		var networks []*network
		for _, e := range st.endpoints {
			if e.Workload == name {
				matches, networks = append(matches, e), append(networks, st.network(e.Network))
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
	perEndpoint, errs := make([][]string, len(all)), make([]error, len(all))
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
		var busy chan struct{}
		var l *drain
		exists := false
		if err := a.do(ctx, func(st *state) {
			if exists = st.endpoints[e.ID] == e; !exists {
				return
			}
			if l, busy = e.drain, e.changing; l != nil {
				l.shorten(time.Now().Add(grace))
			} else if busy == nil {
				e.beginChange()
				if grace != noDrain && e.state == overlay.EndpointReady &&
					st.endpoints.hasClients(e, st.network(e.Network), st.Cluster.State()) {
					l = st.startDrain(e, grace)
				}
			}
		}); err != nil || !exists {
			return nil, err
		}
		switch {
		case l != nil:
			httpjson.Waiting(ctx, "the connections of "+e.Workload+" to close")
			return l.await(ctx, e.Workload)
		case busy == nil:
			httpjson.Waiting(ctx, "the other participants to remove "+e.Workload)
			return nil, a.deleteEndpoint(ctx, e)
		}
		if err := await(ctx, busy, "a pending operation on "+e.Workload); err != nil {
			return nil, err
		}
	}
}

// deleteEndpoint deletes an endpoint from the disk, and then from the state, the kernel and the
// peers. The caller must have called beginChange. If the disk cannot be written, an attached
// endpoint is kept, because it would reappear at the next start.
func (a *Agent) deleteEndpoint(ctx context.Context, e *endpoint) error {
	uncancelable := context.WithoutCancel(ctx) // finish even if the caller gives up
	pluginErr := a.links.remove(uncancelable, e)
	var tombstone statement
	var before records.Statement
	var err error
	if e := a.do(uncancelable, func(st *state) {
		before = st.network(e.Network).records.Newest(e.ID)
		if tombstone, err = st.sign(e, overlay.Record{
			Endpoint: e.ID, Workload: e.Workload,
			Deleted: true,
		}); err != nil {
			e.endChange()
			return
		}
		c := &tombstone.change
		c.Put, c.Delete = nil, append(c.Delete, e.ID)
		c.Records[len(c.Records)-1].Released = e.IPs
	}); e != nil || err != nil {
		return firstError(e, err)
	}
	saveErr := a.save(tombstone.change)
	var gen uint64
	if e := a.do(uncancelable, func(st *state) {
		defer e.endChange()
		n := st.network(e.Network)
		if saveErr != nil && e.state != overlay.EndpointPending {
			n.records.Restore(before)
			err = saveErr
			st.skipRecord(tombstone.Statement)
			return
		}
		st.health.Stop(e.ID)
		if saveErr != nil { // delete the row with the next change
			n.pendingDeletes = append(n.pendingDeletes, e.ID)
		}
		delete(st.endpoints, e.ID)
		n.addrs.MarkReleased(e.IPs)
		if e.state != overlay.EndpointPending {
			st.logRoutineEvent(e, "detached")
		}
		if e.state == overlay.EndpointReady {
			n.lingerUntil = time.Now().Add(lingerTime)
		}
		gen = st.replan()
	}); e != nil || err != nil {
		return firstError(e, err)
	}
	_, err = a.records.publish(ctx, tombstone)
	err = firstError(err, a.Datapath.Wait(ctx, gen, e.owners()...), pluginErr)
	a.leases.returnIdle(uncancelable, e.Network)
	return err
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

// removeUntilDone retries removing the endpoint until it succeeds or ctx is done. Removal can fail
// if, for example, the disk is full.
func (a *Agent) removeUntilDone(ctx context.Context, e *endpoint) {
	for {
		_, err := a.removeEndpoint(ctx, e, defaultGrace)
		if err == nil || ctx.Err() != nil {
			return
		}
		a.Log.Error("failed to detach workload; retrying", "endpoint", e.ID, "err",
			err)
		sleep(ctx, maintenanceInterval)
	}
}

// Endpoints returns the local endpoints, sorted by name.
func (a *Agent) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	var rows []overlay.Endpoint
	err := a.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			rows = append(rows, st.apiEndpoint(e, st.network(e.Network)))
		}
	})
	slices.SortFunc(rows, func(x, y overlay.Endpoint) int {
		return strings.Compare(x.Name+"\x00"+x.NetworkName, y.Name+"\x00"+y.NetworkName)
	})
	return rows, err
}

// WaitApplied waits until the kernel matches the current desired state.
func (a *Agent) WaitApplied(ctx context.Context) error {
	var gen uint64
	if err := a.do(ctx, func(st *state) { gen = st.replan() }); err != nil {
		return err
	}
	return a.Datapath.Wait(ctx, gen)
}

// DetachAll detaches all local endpoints from cluster networks, without a grace period.
func (a *Agent) DetachAll(ctx context.Context) error {
	var all []*endpoint
	if err := a.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			if st.network(e.Network).def.Scope() != overlay.ScopeNode {
				all = append(all, e)
			}
		}
	}); err != nil {
		return err
	}
	_, err := a.removeEndpoints(ctx, all, noDrain)
	return err
}

// apiEndpoint returns the API representation of an endpoint.
func (c *common) apiEndpoint(e *endpoint, n *network) overlay.Endpoint {
	r := overlay.Endpoint{
		ID: e.ID, Name: e.Workload, Node: c.Self, NodeName: c.Name, NetworkID: e.Network,
		NetworkName: n.def.Name, Driver: n.def.Driver, Scope: n.def.Scope(),
		State: c.displayState(e), Namespace: e.Namespace.Path, Health: e.Health,
		Container: e.Container, VM: e.Namespace.IsVM(), Device: e.device(),
	}
	for _, o := range options {
		if o.show != nil {
			o.show(&r, &e.Row)
		}
	}
	r.Interface, r.Tags = cmp.Or(e.IfName, e.HostIfName), c.effectiveTags(e, n)

	for _, ip := range e.IPs {
		s, _ := n.def.SubnetOf(ip)
		if p := netip.PrefixFrom(ip, s.Prefix.Bits()); ip.Is4() {
			r.IPv4 = p
		} else {
			r.IPv6 = p
		}
	}
	return r
}

// displayState returns the state shown to users, which is failed if one of a ready endpoint's
// kernel objects could not be created.
func (c *common) displayState(e *endpoint) overlay.EndpointState {
	if e.state == overlay.EndpointReady {
		for _, o := range e.owners() {
			if c.Datapath.Err(o) != nil {
				return overlay.EndpointFailed
			}
		}
	}
	return e.state
}

// Network returns the definition and MTU of a network that has a local endpoint.
func (a *Agent) Network(id overlay.NetworkID) (def overlay.Network, mtu int, ok bool) {
	_ = a.do(context.Background(), func(st *state) {
		for _, e := range st.endpoints {
			if e.Network == id {
				n, exists := st.view().Networks[id]
				def, mtu, ok = n.Network, n.MTU, exists
				return
			}
		}
	})
	return def, mtu, ok
}
