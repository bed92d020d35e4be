package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

func (s *fakeBackend) Policy(context.Context, string) (r overlay.PolicyRow, _ error) { return r, nil }

func (s *fakeBackend) ApplyPolicy(context.Context, string, overlay.PolicyRequest) (c overlay.PolicyChange, _ error) {
	return c, nil
}

func (s *fakeBackend) RemovePolicy(context.Context, string) (c overlay.PolicyChange, _ error) {
	return c, nil
}
