package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

func (fakeNode) Maintenance(context.Context) (m overlay.Maintenance, _ error) { return m, nil }

func (*fakeBackend) SetOwnAvailability(context.Context, overlay.AvailabilityRequest) (n overlay.Node, _ error) {
	return n, nil
}

func (*fakeBackend) DrainIfRedundant(context.Context, overlay.AvailabilityRequest) (n overlay.Node, _ error) {
	return n, nil
}
