package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// healthChecks are those that an endpoint is to pass.
func (e *endpoint) healthChecks(f *overlay.Facts) []overlay.Health {
	r := e.record()
	r.Network = e.Network
	return health.Checks(&r, e.Check, servicesOf(f, e.Network, e))
}

// healthChanged takes in that probes have told something new of an endpoint.
func (a *Agent) healthChanged(ctx context.Context, id overlay.EndpointID) {
	_ = a.do(ctx, func(st *state) {
		if e := st.endpoints[id]; e != nil {
			st.updateHealthChecks(e)
		}
	})
}

// updateAllHealthChecks minds all endpoints, as when services have changed.
func (st *state) updateAllHealthChecks() {
	for _, e := range st.endpoints {
		st.updateHealthChecks(e)
	}
}

// updateHealthChecks probes an endpoint by what its checks are now, and states its health where
// that is another than was stated last. What is under way with the endpoint comes first, and minds
// it again in the end.
func (st *state) updateHealthChecks(e *endpoint) {
	if st.endpoints[e.ID] != e || e.state != overlay.EndpointReady || e.Leaving != 0 ||
		e.changing != nil {
		return
	}
	at := probes.Endpoint{ID: e.ID, Namespace: e.Namespace, IPs: e.IPs, Stated: e.Health}
	if e.Namespace.IsVM() { // from its gateway
		at.Namespace = datapath.Namespace{Name: overlay.Network{ID: e.Network}.NamespaceName()}.NS()
	}
	if now, known := st.health.Follow(st.life, at, e.healthChecks(st.Facts.Facts())); known &&
		now != e.Health {
		// else another cause of the same
		if health.Stated(now).State != health.Stated(e.Health).State || e.Since == 0 {
			e.Since = time.Now().Unix()
		}
		e.Health = now
		st.Log.Info("the health of a workload has changed", "workload", e.Workload, "network",
			st.network(e.Network).def.Name, "health", now)
		st.restateEndpoint(e)
	}
}
