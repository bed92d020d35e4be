package agent

import (
	"context"

	"github.com/heddle-net/heddle/datapath"
)

// AwaitTaps waits until the taps of this node's virtual machines exist.
func (a *Agent) AwaitTaps(ctx context.Context) error {
	var gen uint64
	var owners []datapath.Owner
	err := a.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			if e.Namespace.IsVM() {
				owners = append(owners, datapath.Owner(e.ID))
			}
		}
		if len(owners) > 0 {
			gen = st.replan()
		}
	})
	if err != nil || len(owners) == 0 {
		return err
	}

	return a.Datapath.Wait(ctx, gen, owners...)
}
