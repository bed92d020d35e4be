package rpc

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// Change names a committed change of the cluster state.
type Change struct {
	Revision uint64            `json:"revision"`
	Network  overlay.NetworkID `json:"network,omitempty"` // if set, only its participants are affected
}

// Confirmer is a manager's NodeBackend. It asks the nodes on behalf of a worker, which may not.
type Confirmer interface {
	// Confirm waits for the nodes to apply a change, and returns warnings about those that have not.
	Confirm(context.Context, Change) ([]string, error)
}

var confirm = calls.On(calls.Member, calls.Here, "POST /v1/cluster/confirm",
	"Waits until the reachable nodes have applied a change.", calls.With(Confirmer.Confirm))

// confirmTimeout is enough for a manager to ask 1,000 nodes, even if none responds.
const confirmTimeout = 15 * time.Second

// Confirm calls a manager's Confirmer.
func (c *NodeClient) Confirm(ctx context.Context, manager overlay.NodeID, change Change) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Latency.Extend(confirmTimeout, NodeTrips+ReadTrips))
	defer cancel()
	return confirm.Ask(ctx, calls.Client{Send: c.sender(manager)}, calls.To{}, change)
}
