package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

func (s *fakeBackend) EgressIPs(context.Context) ([]overlay.EgressIPRow, error) { return nil, nil }

func (s *fakeBackend) EgressIP(context.Context, string) (r overlay.EgressIPRow, _ error) {
	return r, nil
}

func (s *fakeBackend) CreateEgressIP(context.Context, overlay.EgressIPRequest) (r overlay.EgressIPRow, _ error) {
	return r, nil
}

func (s *fakeBackend) RemoveEgressIP(context.Context, string) error { return nil }
