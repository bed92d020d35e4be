package cluster

import (
	"context"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// checkPublishable returns an error if a worker publishes ports outside the cluster's allowlist,
// because a service opens them on other nodes too. Managers may publish any port.
func (ss *services) checkPublishable(ctx context.Context, ports []overlay.Publish) error {
	if rpc.CallerOf(ctx).Role == overlay.Manager {
		return nil
	}
	list := ss.state.View().Params.Publishable
	if list == nil {
		list = overlay.DefaultPublishable
	}
	for _, p := range ports {
		want := overlay.PortSpan{First: p.Port, Last: p.Last()}
		if p.Port == 0 {
			want = overlay.PortSpan{First: overlay.FirstDynamicPort, Last: overlay.LastDynamicPort}
		}
		if !list.Has(want) {
			return overlay.Errorf(overlay.Denied,
				"workers may publish only ports %s, not %s; run the command on a manager, or allow the port there with `heddle update --publishable-ports %s`",
				list, overlay.PortList{want}, list.With(want))
		}
	}
	return nil
}
