package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// healthChecks returns the checks that apply to the endpoint.
func (st *state) healthChecks(e *endpoint) []overlay.Health {
	r := e.record()
	r.Network = e.Network
	services := &st.network(e.Network).services
	services.update(st.Cluster.State(), e.Network)
	return health.Checks(&r, e.Check, services.selecting(&r))
}

// initHealth marks an endpoint as starting if checks apply to it and it has no health status yet.
func (st *state) initHealth(e *endpoint) {
	if e.Health == "" && len(st.healthChecks(e)) > 0 {
		e.Health = overlay.HealthStarting
		e.HealthSince = time.Now().Unix()
	}
}

// healthChanged handles a change in the result of an endpoint's health checks.
func (a *Agent) healthChanged(ctx context.Context, id overlay.EndpointID) {
	_ = a.do(ctx, func(st *state) {
		if e := st.endpoints[id]; e != nil {
			st.updateHealthChecks(e)
		}
	})
}

// updateAllHealthChecks updates the checks of every endpoint, for example after a service changed.
func (st *state) updateAllHealthChecks() {
	for _, e := range st.endpoints {
		st.updateHealthChecks(e)
	}
}

// updateHealthChecks runs the checks that currently apply to an endpoint, and republishes its
// record if its health changed. It skips a busy endpoint; the pending operation calls it again when
// it finishes.
func (st *state) updateHealthChecks(e *endpoint) {
	inService := st.endpoints.contains(e) && e.state == overlay.EndpointReady && e.DrainDeadline == 0
	if !inService || e.changing != nil {
		return
	}

	probed := probes.Endpoint{ID: e.ID, Namespace: e.Namespace, IPs: e.IPs, Published: e.Health}
	if e.Namespace.IsVM() { // a VM is probed from its gateway
		probed.Namespace = datapath.Namespace{Name: overlay.Network{ID: e.Network}.NamespaceName()}.NS()
	}
	status, known := st.health.Set(st.runCtx, probed, st.healthChecks(e))
	if !known || status == e.Health {
		return
	}

	// Keep the timestamp if only the reason changed.
	stateChanged := health.ParseVerdict(status).State != health.ParseVerdict(e.Health).State
	if stateChanged || e.HealthSince == 0 {
		e.HealthSince = time.Now().Unix()
	}
	e.Health = status

	st.Log.Info("workload health changed",
		"workload", e.Workload, "network", st.network(e.Network).def.Name, "health", status)
	st.republishEndpoint(e)
}
