package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
)

// Voter is a Backend that votes on the active nodes of floating IPs. Voting needs no leader.
type Voter interface {
	Vote(context.Context, election.Request) (election.Votes, error)
}

var vote = calls.On(calls.Member, calls.Here, "POST /v1/address-votes", // level 9
	"Votes on the node's bids for floating IPs.", calls.With(Voter.Vote))

// Vote asks a manager for its votes.
func (c *NodeClient) Vote(
	ctx context.Context, manager overlay.NodeID, r election.Request,
) (election.Votes, error) {
	return vote.Ask(ctx, calls.Client{Send: c.sender(manager)}, calls.To{}, r)
}
