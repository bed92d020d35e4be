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

// Detach takes a workload off a network, or off all without one. What is in a service leaves first:
// when all others send it nothing new, its connections have a grace. It needs no manager.
func (a *Agent) Detach(
	ctx context.Context, r overlay.DetachRequest,
) (reply overlay.DetachReply, err error) {
	if err := r.Validate(); err != nil {
		return reply, err
	}
	gone, err := a.endpointsOf(ctx, r.Name, r.Network)
	if err != nil {
		return reply, err
	}
	if len(gone) == 0 {
		if r.Network != "" {
			return reply, overlay.Errorf(overlay.NotFound,
				"%s is not attached to network %s on this node; `heddle endpoint ls --local` lists what is", r.Name, r.Network)
		}
		return reply, overlay.Errorf(overlay.NotFound,
			"%s is not attached on this node; `heddle endpoint ls --local` lists what is", r.Name)
	}
	grace := graceTime
	if r.Grace != nil {
		grace = *r.Grace
	}
	reply.Silent, err = a.removeEndpoints(ctx, gone, grace)
	return reply, err
}

// endpointsOf are the endpoints of a workload, in the network that ref means or in all.
func (a *Agent) endpointsOf(ctx context.Context, name, ref string) (all []*endpoint, err error) {
	err = a.do(ctx, func(st *state) {
		var in []*network
		for _, e := range st.endpoints {
			if e.Workload == name {
				all, in = append(all, e), append(in, st.network(e.Network))
			}
		}
		if ref != "" {
			n, err := findAmong(st.Facts.Facts(), ref, in)
			all = slices.DeleteFunc(all, func(e *endpoint) bool {
				return err != nil || e.Network != n.def.ID
			})
		}
	})
	return all, err
}

// removeEndpoints takes endpoints off beside each other, so that their graces are one. It answers
// who has not acknowledged that they leave, and the first error.
func (a *Agent) removeEndpoints(
	ctx context.Context, all []*endpoint, grace time.Duration,
) (silent []string, err error) {
	late, errs := make([][]string, len(all)), make([]error, len(all))
	var each sync.WaitGroup
	for i, e := range all {
		each.Go(func() { late[i], errs[i] = a.removeEndpoint(ctx, e, grace) })
	}
	each.Wait()
	silent = slices.Concat(late...)
	slices.Sort(silent)
	return slices.Compact(silent), first(errs...)
}

// removeEndpoint takes an endpoint off, once what is under way with it has ended. One that leaves
// already does so by the shorter grace. One that is gone by then is no error.
func (a *Agent) removeEndpoint(
	ctx context.Context, e *endpoint, grace time.Duration,
) ([]string, error) {
	for {
		var busy chan struct{}
		var l *leaving
		there := false
		if err := a.do(ctx, func(st *state) {
			if there = st.endpoints[e.ID] == e; !there {
				return
			}
			if l, busy = e.leaving, e.changing; l != nil {
				l.shorten(time.Now().Add(grace))
			} else if busy == nil {
				e.beginChange()
				if grace != atOnce && e.state == overlay.EndpointReady &&
					st.endpoints.hasClients(e, st.network(e.Network), st.Facts.Facts()) {
					l = st.startLeaving(e, grace)
				}
			}
		}); err != nil || !there {
			return nil, err
		}
		switch {
		case l != nil:
			httpjson.Waiting(ctx, "the connections of "+e.Workload+" to end")
			return l.await(ctx, e.Workload)
		case busy == nil:
			httpjson.Waiting(ctx, "the other participants to forget "+e.Workload)
			return nil, a.deleteEndpoint(ctx, e)
		}
		if err := await(ctx, busy, "what is under way with "+e.Workload); err != nil {
			return nil, err
		}
	}
}

// deleteEndpoint takes an endpoint, with which the caller has begun something, off the disk, then
// out of the view, the kernel and the others' tables. What stood stays when the disk can't be
// written: it would come back with the next start.
func (a *Agent) deleteEndpoint(ctx context.Context, e *endpoint) error {
	whole := context.WithoutCancel(ctx) // what has begun is ended
	untold := a.links.remove(whole, e)
	var tombstone statement
	var before records.Statement
	var err error
	if e := a.do(whole, func(st *state) {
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
		return first(e, err)
	}
	unsaved := a.save(tombstone.change)
	var gen uint64
	if e := a.do(whole, func(st *state) {
		defer e.endChange()
		n := st.network(e.Network)
		if unsaved != nil && e.state != overlay.EndpointPending {
			n.records.Restore(before)
			err = unsaved
			skipNumber(st.Peers, tombstone.Statement)
			return
		}
		st.health.Stop(e.ID)
		if unsaved != nil { // it goes with the next change
			n.undeleted = append(n.undeleted, e.ID)
		}
		delete(st.endpoints, e.ID)
		n.held.MarkReleased(e.IPs)
		if e.state != overlay.EndpointPending {
			tellCommon(st, e, "detached")
		}
		if e.state == overlay.EndpointReady {
			n.linger = time.Now().Add(lingerTime)
		}
		gen = st.replan()
	}); e != nil || err != nil {
		return first(e, err)
	}
	_, err = a.records.publish(ctx, tombstone)
	err = first(err, a.Datapath.Wait(ctx, gen, owners(e)...), untold)
	a.leases.returnIdle(whole, e.Network)
	return err
}

func first(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// processEnded detaches what lived by a process.
func (a *Agent) processEnded(ctx context.Context, p probes.Process) {
	var gone []*endpoint
	_ = a.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			if e.PID == p.PID && e.Started == p.Started {
				gone = append(gone, e)
			}
		}
	})
	for _, e := range gone {
		a.removeUntilDone(ctx, e)
	}
}

// removeUntilDone tries until the endpoint is gone, as when the disk is full, or ctx ends.
func (a *Agent) removeUntilDone(ctx context.Context, e *endpoint) {
	for {
		_, err := a.removeEndpoint(ctx, e, graceTime)
		if err == nil || ctx.Err() != nil {
			return
		}
		a.Log.Error("detach a workload whose process ended; trying again", "endpoint", e.ID, "err",
			err)
		pause(ctx, tidyEvery)
	}
}

// Endpoints lists this node's own endpoints, sorted by name.
func (a *Agent) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	var rows []overlay.Endpoint
	err := a.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			rows = append(rows, st.row(e, st.network(e.Network)))
		}
	})
	slices.SortFunc(rows, func(x, y overlay.Endpoint) int {
		return strings.Compare(x.Name+"\x00"+x.NetworkName, y.Name+"\x00"+y.NetworkName)
	})
	return rows, err
}

// Settled returns when the kernel is as the agent wants it now.
func (a *Agent) Settled(ctx context.Context) error {
	var gen uint64
	if err := a.do(ctx, func(st *state) { gen = st.replan() }); err != nil {
		return err
	}
	return a.Datapath.Wait(ctx, gen)
}

// Drop takes all of this node's endpoints off its cluster's networks.
func (a *Agent) Drop(ctx context.Context) error {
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
	_, err := a.removeEndpoints(ctx, all, atOnce)
	return err
}

// row shows an endpoint.
func (c *common) row(e *endpoint, n *network) overlay.Endpoint {
	r := overlay.Endpoint{
		ID: e.ID, Name: e.Workload, Node: c.Self, NodeName: c.Name, NetworkID: e.Network,
		NetworkName: n.def.Name, Driver: n.def.Driver, Scope: n.def.Scope(),
		MAC: e.MAC, State: c.shownState(e), Interface: cmp.Or(e.IfName, e.HostIfName),
		Namespace: e.Namespace.Path, Aliases: e.Aliases, Service: e.Service, Labels: e.Labels,
		Health: e.Health, Publish: e.Publish, Allow: e.Allow, Container: e.Container,
		VM: e.Namespace.IsVM(),
	}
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

// shownState is an endpoint's state for people: failed, where the kernel lacks something of it.
func (c *common) shownState(e *endpoint) overlay.EndpointState {
	if e.state == overlay.EndpointReady {
		for _, o := range owners(e) {
			if c.Datapath.Err(o) != nil {
				return overlay.EndpointFailed
			}
		}
	}
	return e.state
}

// Network is a network that this node has in its kernel, and its MTU there.
func (a *Agent) Network(id overlay.NetworkID) (def overlay.Network, mtu int, ok bool) {
	_ = a.do(context.Background(), func(st *state) {
		for _, e := range st.endpoints {
			if e.Network == id {
				n, there := st.planner.view(st).Networks[id]
				def, mtu, ok = n.Network, n.MTU, there
				return
			}
		}
	})
	return def, mtu, ok
}
