package agent

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// AwaitClusterState waits until DNS and the kernel follow the node's current cluster state. If only is
// set, it ignores the failures of other networks.
func (a *Agent) AwaitClusterState(ctx context.Context, only overlay.NetworkID) error {
	var gen uint64
	owners := []datapath.Owner{plan.PublishOwner, plan.TunnelsOwner, plan.EgressIPOwner}
	err := a.do(ctx, func(st *state) {
		st.applyClusterState() // the loop may not have been signaled yet
		st.updateAllHealthChecks()
		gen = st.replan()

		for id, n := range st.networks {
			if id == only || (only == "" && n.def.Scope() != overlay.ScopeNode) {
				owners = append(owners, datapath.Owner(id))
			}
		}
	})
	if err != nil {
		return err
	}

	slices.Sort(owners) // so that nodes with the same failures report the same one
	return a.Datapath.Wait(ctx, gen, owners...)
}
