package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay/calls"
)

// pathWatch streams the facts to a member.
const pathWatch = "/v1/watch"

// What nodes ask managers for.
var (
	join = calls.On(calls.Joiner, calls.Leader, "POST /v1/join",
		"Takes a node in that has a token.", calls.With(Backend.Join))
	terms = calls.On(calls.Joiner, calls.Here, "POST /v1/join/terms",
		"Tells what a node must know before it joins.",
		func(ctx context.Context, b Backend, _ calls.To, r TermsRequest) (Terms, error) {
			return b.Terms(ctx, r, CallerOf(ctx).From)
		})
	grant = calls.On(calls.Member, calls.Leader, "POST /v1/grant",
		"Leases addresses of a network to the node.", calls.With(Backend.Grant))
	renew = calls.On(calls.Member, calls.Leader, "POST /v1/renew",
		"Makes a certificate for the node's key.",
		calls.List(Backend.Renew))
	leave = calls.On(calls.Leaver, calls.Leader, "POST /v1/leave",
		"Takes the node out of the cluster.",
		func(ctx context.Context, b Backend, _ calls.To, _ calls.None) (calls.None, error) {
			return calls.None{}, b.Leave(ctx)
		})
	updateSelf = calls.On(calls.Member, calls.Leader, "PATCH /v1/self",
		"Changes where the node answers.", calls.With(Backend.UpdateSelf))
	release = calls.On(calls.Member, calls.Leader, "POST /v1/release",
		"Takes addresses of the node's lease back.", calls.With(Backend.Release))
	ready = calls.On(calls.Operator, calls.Leader, "POST /v1/manager-ready",
		"Says that Raft runs on a node with the manager role.",
		calls.Do(Backend.ManagerReady))
	forgotLog = calls.On(calls.Operator, calls.Leader, "POST /v1/manager-forgot", // level 6
		"Takes the vote of a manager whose log is gone, until it has caught up.",
		calls.List(Backend.ManagerForgot))
)

// What managers, and the first of them all nodes, ask any node for.
var (
	hello = calls.On(calls.Member, calls.Here, "GET /v1/hello", "Says which build the node runs.",
		func(_ context.Context, h *Handler, _ calls.To, _ calls.None) (answer, error) {
			return answer{h.Hello, h.Credentials.Run()}, nil
		})
	giveUp = calls.On(calls.Operator, calls.Here, "POST /v1/holder/release",
		"Has the node give up addresses that idle.", calls.With(Holder.Release))
	forgot = calls.On(calls.Operator, calls.Here, "POST /v1/holder/forgot",
		"Asks whether the node acts by a removal.", calls.Do(Holder.Forgot))
	takeKeys = calls.On(calls.Operator, calls.Here, "POST /v1/holder/gossip-keys", // level 6
		"Asks whether the node has the gossip keys of a revision.", calls.Do(Holder.TakeKeys))
	keeps = calls.On(calls.Operator, calls.Here, "POST /v1/holder/ports", // level 6
		"Asks at which of some ports the node's programs listen.", calls.With(Holder.Keeps))
)

// ofManager are the calls that managers answer. What is not among them is refused.
func ofManager(b Backend) []calls.Served {
	return append(calls.Of(b), join.By(b), terms.By(b), grant.By(b), renew.By(b), leave.By(b),
		updateSelf.By(b), release.By(b), ready.By(b), forgotLog.By(b), history.By(b),
		learn.By(b))
}

// ofHolder are the calls that every node answers to managers.
func ofHolder(h Holder) []calls.Served {
	return []calls.Served{giveUp.By(h), forgot.By(h), takeKeys.By(h), keeps.By(h)}
}
