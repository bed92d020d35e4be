package agent

import (
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Older nodes use only healthy backends. While the cluster has any, a last resort's own node ranks it for
// them, and offers it as healthy for as long as there is no better one.

const (
	lifecycleLevel = 11 // nodes follow the health that engines report
	rankingLevel   = 12 // nodes use backends that are not healthy as a last resort
)

// shouldOffer returns the value of status.Offered for a local endpoint.
func (st *state) shouldOffer(e *endpoint, status health.Status) bool {
	rank := services.Candidate{Health: status}.Rank()
	if rank == services.Ready || !rank.Serves() || st.nodes().oldestLevel >= rankingLevel {
		return false
	}

	if st.planner.table == nil { // the daemon has just started, and knows no backends yet
		return health.Parse(e.Health).Offered
	}

	r := e.record()
	isBackend := false
	for _, s := range st.network(e.Network).services.current {
		if !s.Selects(&r) {
			continue
		}
		if !s.HasBetter(e.ID, rank) {
			return true
		}
		isBackend = true
	}

	// A proxy may route to a container that has no service. The oldest nodes go on using all of those.
	return !isBackend && status.Engine != "" && st.nodes().oldestLevel < lifecycleLevel
}

// reviewOffers republishes the local endpoints that have become a last resort or ceased to be one.
func (st *state) reviewOffers() {
	for _, e := range st.endpoints {
		if e.Health == "" || e.Health == overlay.HealthHealthy || e.changing != nil {
			continue
		}
		if status := health.Parse(e.Health); status.Offered != st.shouldOffer(e, status) {
			id := e.ID
			st.spawn(func(a *Agent) { a.healthChanged(a.runCtx, id) }) // not now, because that replans
		}
	}
}
