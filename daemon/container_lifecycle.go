//go:build linux

package daemon

import (
	"cmp"
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// expectContainerHealth keeps a container that a plugin attaches out of service until its engine has
// said whether it has a health check. No plugin protocol carries that.
func (d *Daemon) expectContainerHealth(r *overlay.AttachRequest) {
	for _, engine := range d.engines {
		if engine.WillReport(*r) {
			r.ContainerHealth = health.ContainerUnknown
		}
	}
}

// containerAttached makes the followers look at a container that was attached. Docker sends an event
// for those that it attaches itself.
func (d *Daemon) containerAttached(r overlay.AttachRequest) {
	for _, engine := range d.engines {
		if r.Container.Engine == engine.Socket || r.Sandbox == "" && engine.WillReport(r) {
			engine.Attached(cmp.Or(r.Container.ID, r.Labels[plugin.LabelContainer]))
		}
	}
}

// SetContainerHealth records the health of running containers according to their engine.
func (n dockerNode) SetContainerHealth(ctx context.Context, reported map[overlay.EndpointID]string) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.SetContainerHealth(ctx, reported)
}

// SetContainerStopping stops new connections to a container that was told to stop.
func (n dockerNode) SetContainerStopping(
	ctx context.Context, endpoints []overlay.EndpointID, timeout time.Duration,
) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.SetContainerStopping(ctx, endpoints, timeout)
}
