package agent

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/outage"
)

// StandIn acts for failed workloads. Package datapath/standin describes the first four methods.
type StandIn interface {
	Release(context.Context, datapath.Clients, []datapath.FailedBackend) error
	Reset(context.Context, datapath.Clients, []datapath.FailedBackend) (counts []int, err error)
	ResetGone(context.Context, datapath.Clients, []datapath.FailedBackend, func() []datapath.Fate) (counts []int, err error)
	ResetOnUse(ctx context.Context, c datapath.Clients, b []datapath.FailedBackend, report func(backend int)) error
	// ResetSevered resets the connections whose translations the datapath removes, until ctx is done and stop
	// has been called.
	ResetSevered(ctx context.Context, networks func() []datapath.Clients, failed func(error)) (stop func())
	// AwaitSevered waits for the resets that ResetSevered has started so far, except for the host's own clients.
	AwaitSevered()
	// RelayedPeers returns the inner addresses of the WireGuard peers whose packets daemons forward.
	RelayedPeers() ([]netip.Addr, error)
}

// outages holds the failed backends of a planned network, and the work on their connections.
type outages struct {
	tracker        outage.Tracker
	plan           outage.Plan
	release, reset outageTask
	ended          []outage.Ended // wait for the listing that is in progress
	isListing      bool
	migrating      map[netip.Addr]time.Time // see noteMigrating
	services       []overlay.Service        // of the latest plan

	due      time.Time
	timer    *time.Timer
	heldBack time.Time         // no reset starts before this
	resets   map[string]uint64 // connections, by service name
}

// outageTask is work on a set of backends, which starts over when the set changes.
type outageTask struct {
	backends []outage.Backend
	cancel   context.CancelFunc
}

// update stops the work if it is outdated. If new work is needed, it returns the context for it.
func (t *outageTask) update(parent context.Context, backends []outage.Backend) (ctx context.Context, start bool) {
	if slices.EqualFunc(t.backends, backends, outage.Backend.Equal) {
		return nil, false
	}
	if t.cancel != nil {
		t.cancel()
	}
	if t.backends = backends; len(backends) == 0 {
		return nil, false
	}
	ctx, t.cancel = context.WithCancel(parent)
	return ctx, true
}

// trackOutages notes a network's failed workloads, and returns the services to plan.
func (st *state) trackOutages(n *network, found []*services.Service) []*services.Service {
	id := n.def.ID
	o := st.outages[id]
	if o == nil {
		if st.StandIn == nil || len(found) == 0 && !n.def.SpansNodes() {
			return found
		}
		o = &outages{resets: map[string]uint64{}, migrating: map[netip.Addr]time.Time{}}
		st.outages[id] = o
	}

	paths, records := st.dataPaths(), st.nodes().records
	in := outage.Input{
		Services: found,
		Self:     st.Self,
		Now:      time.Now(),
		Path:     func(node overlay.NodeID) overlay.DataPath { return paths.To(node, n.def.Encrypted) },
		Removed:  st.isRemoved,
		Boot:     func(node overlay.NodeID) string { return records[node].Boot },
		Connections: func(r *overlay.Record) overlay.Connections {
			if tombstone := st.Peers.Tombstone(id, r.Owner, r.Endpoint); tombstone != nil {
				return tombstone.Connections
			}
			return ""
		},
	}
	if n.def.SpansNodes() {
		in.Claims, in.CloseAfter = st.Peers.Claims(id), n.def.CloseAfter()
	}

	o.plan = o.tracker.Next(in)
	o.ended = append(o.ended, o.plan.Ended...)
	o.noteServices(n.services.input.Services)
	o.noteMigrating(o.plan.Migrating)
	return o.plan.Services
}

// migrationTime is how long the datapath may take to apply a plan without a migrating virtual machine.
const migrationTime = 10 * time.Second

// noteMigrating remembers addresses for longer than the plan does, because the virtual machine may have arrived
// by the time that the datapath reports its connections. o may be nil.
func (o *outages) noteMigrating(addrs []netip.Addr) {
	if o == nil {
		return
	}
	for _, ip := range addrs {
		o.migrating[ip] = time.Now()
	}
	maps.DeleteFunc(o.migrating, func(_ netip.Addr, at time.Time) bool { return time.Since(at) > migrationTime })
}

// noteServices forgets the finished migrations when a service changes. Otherwise the connections that a virtual
// machine has accepted since its arrival would outlast a removed service or port.
func (o *outages) noteServices(now []overlay.Service) {
	if len(o.migrating) > 0 && !slices.EqualFunc(o.services, now, services.SameVersion) {
		clear(o.migrating)
	}
	o.services = now
}

// rememberPeers shows the trackers the saved records, so that they notice what happened while the daemon was down.
func (st *state) rememberPeers(inherited *overlay.ClusterState) {
	for _, n := range st.networks {
		st.trackOutages(n, nil)
	}
	for id := range ingressNetworks(inherited, st.Self) {
		if st.networks[id] == nil { // the store lacks a network that never had an endpoint here
			st.trackOutages(&network{def: inherited.Networks.At(id)}, nil)
		}
	}
}

func (c *common) isRemoved(node overlay.NodeID) bool {
	_, removed := c.Cluster.State().Removals[node]
	return removed || c.Peers.Removed(node)
}

// resetSevered has the connections reset whose translations are removed, until the result is called.
func (a *Agent) resetSevered(ctx context.Context) (stop func()) {
	if a.StandIn == nil {
		return func() {}
	}

	networks := func() (all []datapath.Clients) {
		_ = a.do(ctx, func(st *state) {
			for id := range st.planner.view.Networks {
				clients := st.planner.view.Clients(id)
				clients.MayReturn = st.mayReturn(id)
				all = append(all, clients)
			}
		})
		return all
	}
	return a.StandIn.ResetSevered(ctx, networks, func(err error) {
		a.Log.Warn("failed to reset the connections of a removed port or backend; they may hang until they time out", "err", err)
	})
}

// mayReturn returns the value of datapath.Clients.MayReturn.
func (st *state) mayReturn(id overlay.NetworkID) map[netip.Addr]bool {
	addrs := map[netip.Addr]bool{}
	if o := st.outages[id]; o != nil {
		for ip := range o.migrating {
			addrs[ip] = true
		}
	}

	def, nodes := st.planner.view.Networks[id].Network, st.Cluster.State().Nodes
	if !def.Policy.RestrictsNodes() {
		return addrs
	}
	for _, c := range st.Peers.Claims(id) {
		isExcluded := !st.isAdmitted(def) || !def.Policy.AdmitsNode(nodes[c.Record.Owner])
		for _, ip := range c.Record.IPs {
			addrs[ip] = addrs[ip] || isExcluded && c.Record.Owner != st.Self
		}
	}
	return addrs
}

// watchedPeers returns the peers whose silence must be noticed although their connections are idle.
func (st *state) watchedPeers(v plan.View) map[overlay.NetworkID][]overlay.NodeID {
	watched := map[overlay.NetworkID][]overlay.NodeID{}
	for id, o := range st.outages {
		if _, planned := v.Networks[id]; planned && len(o.plan.Watched) > 0 {
			watched[id] = o.plan.Watched
		}
	}
	return watched
}

// handleOutages starts and stops the work on failed backends, for the view of a datapath generation.
func (st *state) handleOutages(view plan.View, gen uint64) {
	for id, o := range st.outages {
		n, planned := view.Networks[id]
		if !planned {
			o.plan, o.ended = outage.Plan{}, nil
			delete(st.outages, id)
		}
		work := func(backends []outage.Backend) outageWork {
			return outageWork{
				Agent: st.agent, outages: o, network: n.Network, clients: view.Clients(id), backends: backends,
				cluster: st.Cluster.State(), clusterID: view.Nodes[st.Self].Cluster,
			}
		}

		if ctx, start := o.release.update(st.runCtx, o.plan.Release); start {
			w := work(o.plan.Release)
			st.agent.background(func() { w.release(ctx, gen) })
		}

		if len(o.ended) > 0 && !o.isListing {
			w, ended := work(nil), o.ended
			o.ended, o.isListing = nil, true
			st.agent.background(func() { w.resetEnded(w.runCtx, ended) })
		}

		toReset := st.scheduleResets(o)
		if ctx, start := o.reset.update(st.runCtx, toReset); start {
			w := work(toReset)
			st.agent.background(func() { w.reset(ctx) })
		}
	}
}

// catchUpTime is how long probes need to correct a verdict after this daemon was frozen.
const catchUpTime = 2 * time.Second

// scheduleResets returns the backends to reset now, and arranges a plan for when that changes.
func (st *state) scheduleResets(o *outages) []outage.Backend {
	now, due, backends := time.Now(), o.plan.Due, o.plan.Reset
	wasFrozen := o.due.After(o.heldBack) && now.Sub(o.due) > catchUpTime
	if wasFrozen {
		o.heldBack = now.Add(catchUpTime)
	}
	if now.Before(o.heldBack) {
		due, backends = o.heldBack, nil
	}
	if due.Equal(o.due) {
		return backends
	}

	if o.timer != nil {
		o.timer.Stop()
	}
	if o.due = due; !due.IsZero() {
		a := st.agent
		o.timer = time.AfterFunc(due.Sub(now), func() { _, _ = a.requestPlan(a.runCtx) })
	}
	return backends
}

// outageWork is what a task needs outside the loop.
type outageWork struct {
	*Agent
	outages   *outages // only for use in the loop
	network   overlay.Network
	clients   datapath.Clients
	backends  []outage.Backend
	cluster   *overlay.ClusterState
	clusterID string
}

func (w outageWork) failed() (all []datapath.FailedBackend) {
	for _, b := range w.backends {
		all = append(all, b.FailedBackend)
	}
	return all
}

// release frees the clients' source ports, once the rules of a generation avoid the backends.
func (w outageWork) release(ctx context.Context, gen uint64) {
	_ = w.Datapath.Wait(ctx, gen) // failed objects are reported to their owners
	if err := w.StandIn.Release(ctx, w.clients, w.failed()); err != nil {
		w.Log.Warn("failed to delete the conntrack entries of failed backends; clients that reuse a source port may time out",
			"network", w.network.Name, "err", err)
	}
}

// reset ends the connections to the backends.
func (w outageWork) reset(ctx context.Context) {
	if w.backends = w.withoutRelayed(); len(w.backends) == 0 {
		return
	}

	counts, err := w.StandIn.Reset(ctx, w.clients, w.failed())
	w.warnOfHangs(err)
	reason := overlay.DataPath{Encrypted: w.network.Encrypted, State: overlay.DataPathSilent}.Reason()
	for i, count := range counts {
		w.reportResets(w.backends[i], reason, count)
	}

	if ctx.Err() == nil {
		w.warnOfHangs(w.StandIn.ResetOnUse(ctx, w.clients, w.failed(), func(i int) { w.reportResets(w.backends[i], reason, 1) }))
	}
}

// resetEnded ends the connections with workloads that are gone.
func (w outageWork) resetEnded(ctx context.Context, ended []outage.Ended) {
	for _, e := range ended {
		w.backends = append(w.backends, e.Backend)
	}

	counts, err := w.StandIn.ResetGone(ctx, w.clients, w.failed(), func() []datapath.Fate { return w.fates(ctx, ended) })
	w.warnOfHangs(err)
	for i, count := range counts {
		w.reportResets(w.backends[i], "removed", count)
	}
	_ = w.do(ctx, func(st *state) {
		if w.outages.tracker.Done(ended) {
			st.replan()
		}
	})
}

// fates is called after the listing. No listed connection can be with the next owner of a vacant address,
// because this node has no route to a workload that it does not know.
func (w outageWork) fates(ctx context.Context, ended []outage.Ended) []datapath.Fate {
	inUse := outage.InUse(w.Peers.Claims(w.network.ID), w.isRemoved)
	fates := make([]datapath.Fate, len(ended))
	_ = w.do(ctx, func(st *state) {
		for i, e := range ended {
			if slices.ContainsFunc(e.IPs, inUse) || st.endpoints.hasAny(w.network.ID, e.IPs) {
				fates[i] = datapath.Reused
			} else if e.IsProven {
				fates[i] = datapath.Vacant
			}
		}

		if w.outages.isListing = false; len(w.outages.ended) > 0 {
			st.replan()
		}
	})
	return fates
}

// hasAny reports whether a local endpoint has one of the addresses, which may be before its record is published.
func (all endpoints) hasAny(id overlay.NetworkID, addrs []netip.Addr) bool {
	return slices.ContainsFunc(all.in(id), func(e *endpoint) bool {
		return !e.isLost() && slices.ContainsFunc(e.IPs, func(ip netip.Addr) bool { return slices.Contains(addrs, ip) })
	})
}

// withoutRelayed omits the backends whose silence a stopped daemon would explain (decision 68).
func (w outageWork) withoutRelayed() []outage.Backend {
	if !w.network.Encrypted {
		return w.backends
	}
	relayed, err := w.StandIn.RelayedPeers()
	w.warnOfHangs(err)

	return slices.DeleteFunc(slices.Clone(w.backends), func(b outage.Backend) bool {
		isRelayed := slices.Contains(relayed, overlay.InnerAddr(w.clusterID, b.Node))
		if isRelayed {
			w.Log.Warn("keeping the connections to a silent backend, because its path is relayed and only a daemon may have stopped; if its host is gone, run `heddle node rm`",
				"network", w.network.Name, "service", b.Service, "workload", b.Workload, "node", w.cluster.NodeName(b.Node))
		}
		return isRelayed || err != nil
	})
}

func (w outageWork) warnOfHangs(err error) {
	if err != nil {
		w.Log.Warn("failed to reset the connections to an unreachable backend; they may hang until they time out",
			"network", w.network.Name, "err", err)
	}
}

func (w outageWork) reportResets(b outage.Backend, reason string, count int) {
	if count == 0 {
		return
	}
	_ = w.do(w.runCtx, func(*state) { w.outages.resets[b.Service] += uint64(count) })

	w.Log.LogAttrs(w.runCtx, slog.LevelInfo, "reset the connections to an unreachable backend", journal.Event(event.Event{
		Kind: event.Backend, Action: "reset", ID: string(b.Endpoint), Name: b.Workload,
		Attributes: map[string]string{
			"network": w.network.Name, "service": b.Service, "node": w.cluster.NodeName(b.Node),
			"reason": reason, "connections": strconv.Itoa(count),
		},
	}))
}
