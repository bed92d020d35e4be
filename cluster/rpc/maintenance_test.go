package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/maintenance"
)

func (fakeNode) Maintenance(context.Context) (m overlay.Maintenance, _ error) { return m, nil }

func (*fakeBackend) SetOwnAvailability(context.Context, overlay.AvailabilityRequest) (n overlay.Node, _ error) {
	return n, nil
}

func (*fakeBackend) DrainIfRedundant(context.Context, overlay.AvailabilityRequest) (n overlay.Node, _ error) {
	return n, nil
}

func (fakeNode) Survey(context.Context, maintenance.SurveyRequest) (maintenance.Survey, error) {
	return nil, nil
}
