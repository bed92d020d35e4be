package cluster

import (
	"context"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// mayPublish refuses a worker ports that are not on the cluster's list: a service takes them on
// nodes that are not the worker's. Managers may publish any.
func (ss *services) mayPublish(ctx context.Context, ports []overlay.Publish) error {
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
				"workers may publish services at the ports %s alone, and not at %s; ask for it on a manager, or put it on the list there with `heddle update --publishable-ports %s`",
				list, overlay.PortList{want}, list.With(want))
		}
	}
	return nil
}
