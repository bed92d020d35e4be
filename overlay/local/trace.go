package local

import (
	"context"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/tracing"
)

var traced = calls.On(calls.User, calls.Here, "POST /v1/trace",
	"Follows probes from one workload to another and back, without asking a manager.", tracingEnds)

func tracingEnds(
	ctx context.Context, n Node, _ calls.To, r tracing.Request,
) (tracing.Trace, error) {
	httpjson.Waiting(ctx, "the nodes at both ends")
	return n.Trace(ctx, r)
}

// Trace follows probes from one workload to another and back. It needs no manager.
func (c *Client) Trace(ctx context.Context, r tracing.Request) (tracing.Trace, error) {
	return traced.Ask(ctx, c.Client, calls.To{}, r)
}
