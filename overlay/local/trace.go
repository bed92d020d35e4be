package local

import (
	"context"

	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/tracing"
)

var traceCall = calls.On(calls.User, calls.Here, "POST /v1/trace",
	"Trace the path from one workload to another and back, without contacting a manager.", handleTrace)

func handleTrace(
	ctx context.Context, n Node, _ calls.To, r tracing.Request,
) (tracing.Trace, error) {
	httpjson.Waiting(ctx, "the nodes at both ends")
	return n.Trace(ctx, r)
}

// Trace traces the path from one workload to another and back. It does not need a manager.
func (c *Client) Trace(ctx context.Context, r tracing.Request) (tracing.Trace, error) {
	return traceCall.Ask(ctx, c.Client, calls.To{}, r)
}
