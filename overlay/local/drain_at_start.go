package local

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// StartDrainer is a [Node] that can keep a new container out of service.
type StartDrainer interface {
	DrainAtStart(ctx context.Context, containerID string) error
}

var drainAtStartCall = calls.On(calls.User, calls.Here, "POST /v1/workload/drain-at-start",
	"Make a Docker container on this node start drained, if it starts within ten minutes.", handleDrainAtStart)

func handleDrainAtStart(ctx context.Context, n Node, _ calls.To, c overlay.ContainerRef) (calls.None, error) {
	d, ok := n.(StartDrainer)
	if !ok {
		return calls.None{}, errNoDrainer
	}
	return calls.None{}, d.DrainAtStart(ctx, c.ID)
}

// DrainAtStart makes the Docker container with a full ID start drained, if it starts within ten minutes
// and the daemon does not restart before. It then receives no connections until [Client.ActivateWorkload].
func (c *Client) DrainAtStart(ctx context.Context, containerID string) error {
	_, err := drainAtStartCall.Ask(ctx, c.Client, calls.To{}, overlay.ContainerRef{ID: containerID})
	return err
}
