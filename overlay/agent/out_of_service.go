package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/localuser"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/maintenance"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// This file takes workloads out of service without detaching them. See
// docs/dev/decisions/0108-a-drained-workload.md.

// traefikRefreshTime is Traefik's default poll interval plus the time for which it delays a reload.
const traefikRefreshTime = 7 * time.Second

// confirmation tracks which nodes have applied one record of an endpoint.
type confirmation struct {
	version overlay.Version
	silent  []string  // the nodes that have not
	at      time.Time // when silent became empty
}

// SetDrained takes endpoints out of DNS and load balancing, or returns them. It does not wait for peers.
func (a *Agent) SetDrained(ctx context.Context, ids []overlay.EndpointID, drained bool) error {
	return a.changeDrain(ctx, ids, drainChange{drained: drained})
}

// DrainInNetwork is like SetDrained, but the workload serves in networks that it is connected to later.
func (a *Agent) DrainInNetwork(ctx context.Context, id overlay.EndpointID) error {
	return a.changeDrain(ctx, []overlay.EndpointID{id}, drainChange{drained: true, oneNetwork: true})
}

// drainChange holds the new values for an endpoint's health.Lifecycle.
type drainChange struct{ drained, oneNetwork, leased bool }

func (a *Agent) changeDrain(ctx context.Context, ids []overlay.EndpointID, change drainChange) error {
	var changed []*endpoint
	var updates []recordUpdate
	err := a.withRunning(ctx, ids, func(st *state, running []*endpoint) error {
		defer st.replan()
		for _, e := range running {
			if isOperators := e.Lifecycle.Drained && !e.Lifecycle.Leased; isOperators && change.leased {
				continue
			}
			update, err := st.setDrained(e, change, localuser.Of(ctx))
			if err != nil {
				return err
			}
			e.beginChange()
			changed, updates = append(changed, e), append(updates, update)
		}
		return nil
	})

	noWait, cancel := context.WithCancel(ctx)
	cancel()
	for i, update := range updates {
		if saveErr := a.save(update.change); saveErr != nil {
			err = overlay.Errorf(overlay.KindOf(saveErr),
				"the change to %s applies, but is lost if the host reboots before its disk is repaired: %w",
				update.workload, saveErr)
		}
		_ = a.do(context.WithoutCancel(ctx), func(st *state) { st.finishChange(changed[i]) })
		_, publishErr := a.records.publishUntil(noWait, update)
		err = firstError(err, publishErr)
	}
	return err
}

// setDrained returns the record to save and publish. It does so for an unchanged endpoint too, so that
// repeating a request completes one that failed.
func (st *state) setDrained(e *endpoint, change drainChange, user localuser.User) (recordUpdate, error) {
	before := e.Row
	e.Lifecycle.OneNetwork = change.oneNetwork && !e.isWorkloadDrained()
	e.Lifecycle.Drained, e.Lifecycle.Leased = change.drained, change.leased
	st.combineHealth(e)
	update, err := st.sign(e, e.record())
	if err != nil {
		e.Row = before
		return update, err
	}

	switch {
	case change.drained == before.Lifecycle.Drained:
	case change.drained:
		st.Log.Info("drained a workload", journal.Event(st.auditEvent(e, "drain-endpoint", user, nil)))
	default:
		st.stopAwaiting(e.Workload)
		st.Log.Info("activated a workload", journal.Event(st.auditEvent(e, "activate-endpoint", user, nil)))
	}
	return update, nil
}

// withRunning calls f in the loop with those of the endpoints that still run, once none of them is busy.
func (a *Agent) withRunning(ctx context.Context, ids []overlay.EndpointID, f func(*state, []*endpoint) error) error {
	return a.retryWhileBusy(ctx, "a pending operation on the workload", func(st *state) (chan struct{}, error) {
		var running []*endpoint
		for _, id := range ids {
			switch e := st.endpoints[id]; {
			case e == nil || e.isLost() || e.drain != nil:
			case e.changing != nil:
				return e.changing, nil
			default:
				running = append(running, e)
			}
		}
		if len(running) == 0 {
			return nil, overlay.Errorf(overlay.NotFound,
				"the workload has stopped or is being detached; list workloads with `heddle endpoint ls --local`")
		}
		return nil, f(st, running)
	})
}

// Progress returns the progress of a workload's endpoints, without their connections.
func (a *Agent) Progress(ctx context.Context, ids []overlay.EndpointID) (overlay.WorkloadProgress, error) {
	progress := overlay.WorkloadProgress{Drained: true, Applied: true, Settled: true}
	if err := a.confirm(ctx, ids); err != nil {
		return overlay.WorkloadProgress{}, err
	}

	var workload maintenance.Workload
	var servers []server
	err := a.withRunning(ctx, ids, func(st *state, running []*endpoint) error {
		for _, e := range running {
			facts := st.factsOf(e)
			workload, servers = append(workload, facts), append(servers, st.serverOf(e, facts))
			st.addProgress(&progress, e, facts)
		}
		return nil
	})
	if err != nil {
		return overlay.WorkloadProgress{}, err
	}

	for i, s := range servers {
		workload[i].Unbound = a.unbound(ctx, s)
	}
	progress.Readiness, progress.Reason = workload.Readiness()
	progress.ReasonCode = workload.ReasonCode(progress.Reason)

	slices.Sort(progress.Silent)
	slices.Sort(progress.Warnings)
	progress.Silent, progress.Warnings = slices.Compact(progress.Silent), slices.Compact(progress.Warnings)
	return progress, nil
}

// addProgress merges the state of one endpoint into that of its workload.
func (st *state) addProgress(progress *overlay.WorkloadProgress, e *endpoint, facts maintenance.Endpoint) {
	refreshTime := proxyRefreshTime
	isRouted := func(s *services.Service) bool { return maintenance.HasRoutes(s.Labels) }
	if maintenance.HasRoutes(e.Labels) || slices.ContainsFunc(facts.Services, isRouted) {
		refreshTime = traefikRefreshTime
	}

	progress.Name = e.Workload
	progress.Drained = progress.Drained && e.Lifecycle.Drained
	progress.Applied = progress.Applied && st.isConfirmed(e)
	progress.Settled = progress.Settled && progress.Applied && time.Since(e.confirmed.at) >= refreshTime
	progress.Silent = append(progress.Silent, e.confirmed.silent...)
	if !e.Lifecycle.Drained {
		return
	}

	progress.Warnings = append(progress.Warnings, facts.DrainWarnings()...)
	var unreachable []string
	for _, id := range slices.Sorted(maps.Keys(st.Peers.Suspended())) {
		if st.network(e.Network).isParticipant(id) {
			unreachable = append(unreachable, st.Cluster.State().NodeName(id))
		}
	}
	if len(unreachable) > 0 {
		progress.Warnings = append(progress.Warnings, fmt.Sprintf(
			"these nodes are unreachable, and may still send new connections to %s: %s", e.Workload, overlay.Several(unreachable)))
	}
}

func (st *state) isConfirmed(e *endpoint) bool {
	return !e.confirmed.at.IsZero() && e.confirmed.version == st.network(e.Network).records.Newest(e.ID).Version()
}

// confirm pushes the endpoints' unconfirmed records again. Peers of all versions acknowledge a record that
// they already have, once their kernel has it too.
func (a *Agent) confirm(ctx context.Context, ids []overlay.EndpointID) error {
	unconfirmed := map[*endpoint]recordUpdate{}
	err := a.withRunning(ctx, ids, func(st *state, running []*endpoint) error {
		for _, e := range running {
			if n := st.network(e.Network); !st.isConfirmed(e) {
				unconfirmed[e] = recordUpdate{Statement: n.records.Newest(e.ID), lease: n.leases[st.Self]}
			}
		}
		return nil
	})
	if err != nil || len(unconfirmed) == 0 {
		return err
	}

	// Errors in individual objects are reported to their owners.
	if err := a.WaitApplied(ctx); ctx.Err() != nil {
		return err
	}
	for e, update := range unconfirmed {
		ackCtx, cancel := context.WithTimeout(ctx, a.ackWait(ackTimeout))
		silent, err := a.records.publishUntil(ackCtx, update)
		cancel()
		if err != nil {
			return err
		}
		_ = a.do(ctx, func(*state) { e.confirmed.add(update.Version(), a.nodeNames(silent)) })
	}
	return nil
}

// add records the nodes that did not acknowledge one push.
func (c *confirmation) add(version overlay.Version, silent []string) {
	if version == c.version {
		c.silent = slices.DeleteFunc(silent, func(node string) bool { return !slices.Contains(c.silent, node) })
	} else {
		*c = confirmation{version: version, silent: silent}
	}
	if len(c.silent) == 0 && c.at.IsZero() {
		c.at = time.Now()
	}
}

// factsOf returns what the loop knows about an endpoint's readiness and its replicas.
func (st *state) factsOf(e *endpoint) maintenance.Endpoint {
	n := st.network(e.Network)
	facts := maintenance.Endpoint{
		Record:      st.effectiveRecord(e),
		Network:     n.def,
		Attached:    st.displayState(e) == overlay.EndpointReady,
		Health:      e.Lifecycle.Combine(e.CheckedHealth, st.lifecycleMode(e)),
		NodeDrained: st.self().Availability == overlay.Drain && n.def.Scope() == overlay.ScopeCluster,
		OwnPorts:    len(e.Publish) > 0,
	}
	if e.Lifecycle.Health == health.ContainerUnknown { // even if its lifecycle is ignored
		facts.Health.Engine = health.ContainerUnknown
	}

	for _, s := range n.services.current {
		if s.Selects(&facts.Record) {
			facts.Services = append(facts.Services, s)
		}
	}
	for _, other := range st.endpoints.in(e.Network) {
		if r := st.effectiveRecord(other); !other.isLost() && maintenance.AreReplicas(&facts.Record, &r) {
			facts.Replicas = append(facts.Replicas, &r)
		}
	}
	for _, c := range st.remoteClaims(n) {
		if c.Record.Owner != st.Self && maintenance.AreReplicas(&facts.Record, &c.Record) {
			facts.Replicas = append(facts.Replicas, &c.Record)
		}
	}
	return facts
}

// effectiveRecord returns an endpoint's record as other nodes interpret it.
func (st *state) effectiveRecord(e *endpoint) overlay.Record {
	r := e.record()
	r.Network, r.Owner = e.Network, st.Self
	r.Tags = st.effectiveTags(e, st.network(e.Network))
	r.IgnoredTags = access.IgnoredTags(e.Tags, r.Tags)
	return r
}
