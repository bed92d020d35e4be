package local

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// FlowReader is a [Node] that serves flow logs.
type FlowReader interface {
	// AllFlows returns this node's flows. On a manager, it includes those of the other nodes.
	AllFlows(context.Context, flows.Query) (flows.Report, error)
}

var flowsCall = calls.On(calls.User, calls.Here, "POST /v1/flows",
	"List the flows that a network's policy allowed or denied on this node or, on a manager, on all nodes.",
	handleFlows)

func handleFlows(ctx context.Context, n Node, _ calls.To, r flows.Query) (flows.Report, error) {
	reader, ok := n.(FlowReader)
	if !ok {
		return flows.Report{}, overlay.Errorf(overlay.Unsupported, "this daemon does not log flows; upgrade it")
	}
	httpjson.Waiting(ctx, "the nodes' flow logs")
	return reader.AllFlows(ctx, r)
}

// Flows returns the flow logs of this node. On a manager, it includes those of the other nodes, and
// names the nodes that did not respond.
func (c *Client) Flows(ctx context.Context, r flows.Query) (flows.Report, error) {
	return flowsCall.Ask(ctx, c.Client, calls.To{}, r)
}
