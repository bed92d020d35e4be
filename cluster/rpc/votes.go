package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
)

// Voter is a Backend that votes on who holds floating addresses. It needs no leader for that.
type Voter interface {
	Vote(context.Context, election.Request) (election.Votes, error)
}

var vote = calls.On(calls.Member, calls.Here, "POST /v1/address-votes", // level 9
	"Votes on which floating addresses the node holds.", calls.With(Voter.Vote))

// Vote asks a manager for its votes.
func (h *Holders) Vote(
	ctx context.Context, manager overlay.NodeID, r election.Request,
) (election.Votes, error) {
	return vote.Ask(ctx, calls.Client{Send: h.to(manager)}, calls.To{}, r)
}
