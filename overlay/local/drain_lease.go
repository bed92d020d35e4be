package local

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// DrainLeaser is a [Node] that can drain a container for a client that might not return.
type DrainLeaser interface {
	LeaseDrain(ctx context.Context, containerID string) error
}

var leaseDrainCall = calls.On(calls.User, calls.Here, "POST /v1/workload/lease-drain",
	"Drain a Docker container on this node, now or when it starts, with a lease of five seconds.", handleLeaseDrain)

func handleLeaseDrain(ctx context.Context, n Node, _ calls.To, c overlay.ContainerRef) (calls.None, error) {
	d, ok := n.(DrainLeaser)
	if !ok {
		return calls.None{}, errNoDrainer
	}
	return calls.None{}, d.LeaseDrain(ctx, c.ID)
}

// LeaseDrain drains the Docker container with a full ID, now or when it starts. Call it again within five
// seconds to renew the lease. Without one, the container returns to service as soon as it is ready and no
// other container of its Compose service serves on the node.
func (c *Client) LeaseDrain(ctx context.Context, containerID string) error {
	_, err := leaseDrainCall.Ask(ctx, c.Client, calls.To{}, overlay.ContainerRef{ID: containerID})
	return err
}
