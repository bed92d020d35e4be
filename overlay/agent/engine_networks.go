package agent

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
)

// SetEngineNetworks records what an engine reports about the containers behind endpoints.
func (a *Agent) SetEngineNetworks(ctx context.Context, reported map[overlay.EndpointID]observed.Engine) error {
	return a.do(ctx, func(st *state) {
		affectsNames := false
		for id, engine := range reported {
			e := st.endpoints[id]
			if e == nil || e.isLost() {
				continue
			}
			before := st.observed[e.Namespace].Engine
			if st.observed.setEngine(e.Namespace, engine) {
				affectsNames = affectsNames || !engine.IsTrivial() || !before.IsTrivial()
			}
		}
		if affectsNames { // most containers have one network, and their start needs no further plan
			st.replan()
		}
	})
}
