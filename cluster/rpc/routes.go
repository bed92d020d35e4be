package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay/calls"
)

// pathWatch streams the cluster state to a member.
const pathWatch = "/v1/watch"

// Routes that managers serve.
var (
	join = calls.On(calls.Joiner, calls.Leader, "POST /v1/join",
		"Adds a node that has a join token.", calls.With(Backend.Join))
	terms = calls.On(calls.Joiner, calls.Here, "POST /v1/join/terms",
		"Returns the settings that a node needs before it joins.",
		func(ctx context.Context, b Backend, _ calls.To, r TermsRequest) (Terms, error) {
			return b.Terms(ctx, r, CallerOf(ctx).From)
		})
	tokenRole = calls.On(calls.Member, calls.Fresh, "GET /v1/token-roles/{ref}",
		"Returns the role of the join token that has the given hash.", calls.Find(Backend.TokenRole))
	grant = calls.On(calls.Member, calls.Leader, "POST /v1/grant",
		"Leases addresses of a network to the node.", calls.With(Backend.Grant))
	claimSubnet = calls.On(calls.Member, calls.Leader, "POST /v1/subnet-claims",
		"Keeps other nodes from choosing a subnet for a minute.", calls.With(Backend.ClaimSubnet))
	renew = calls.On(calls.Member, calls.Leader, "POST /v1/renew",
		"Issues a certificate for the node's key.", calls.List(Backend.Renew))
	leave = calls.On(calls.Leaver, calls.Leader, "POST /v1/leave",
		"Removes the node from the cluster.",
		func(ctx context.Context, b Backend, _ calls.To, _ calls.None) (calls.None, error) {
			return calls.None{}, b.Leave(ctx)
		})
	updateSelf = calls.On(calls.Member, calls.Leader, "PATCH /v1/self",
		"Changes the node's addresses.", calls.With(Backend.UpdateSelf))
	ownAvailability = calls.On(calls.Member, calls.Leader, "POST /v1/self/availability", // level 11
		"Drains the node, or undoes its own drain.", calls.With(Backend.SetOwnAvailability))
	drainIfRedundant = calls.On(calls.Member, calls.Leader, "POST /v1/drain-if-redundant", // level 12
		"Drains a node on which nothing depends. A worker may name only itself.", calls.With(Backend.DrainIfRedundant))
	release = calls.On(calls.Member, calls.Leader, "POST /v1/release",
		"Releases addresses from the node's lease.", calls.With(Backend.Release))
	managerReady = calls.On(calls.Operator, calls.Leader, "POST /v1/manager-ready",
		"Announces that a manager is running Raft.", calls.Do(Backend.ManagerReady))
	lostLog = calls.On(calls.Operator, calls.Leader, "POST /v1/manager-forgot", // level 6
		"Makes a manager that lost its log a non-voter until it catches up.",
		calls.List(Backend.ManagerLostLog))
)

// Routes that every node serves. Any member may call hello; the rest are for managers.
var (
	hello = calls.On(calls.Member, calls.Here, "GET /v1/hello", "Returns the node's version.",
		func(_ context.Context, h *Handler, _ calls.To, _ calls.None) (helloResponse, error) {
			return helloResponse{Hello: h.Hello, Run: h.Credentials.Run()}, nil
		})
	releaseIdle = calls.On(calls.Operator, calls.Here, "POST /v1/holder/release",
		"Asks the node to release idle addresses.", calls.With(NodeBackend.Release))
	awaitRemoval = calls.On(calls.Operator, calls.Here, "POST /v1/holder/forgot",
		"Checks that the node has applied a removal.", calls.Do(NodeBackend.AwaitRemoval))
	confirmKeys = calls.On(calls.Operator, calls.Here, "POST /v1/holder/gossip-keys", // level 6
		"Checks that the node has the keys of a revision.", calls.Do(NodeBackend.ConfirmKeys))
	confirmUnlockKey = calls.On(calls.Operator, calls.Here, "POST /v1/holder/unlock-key",
		"Checks that the manager's disk follows the autolock setting of a revision.",
		calls.Do(NodeBackend.ConfirmUnlockKey))
	portsInUse = calls.On(calls.Operator, calls.Here, "POST /v1/holder/ports", // level 6
		"Returns those of the given ports on which local processes are listening.",
		calls.With(NodeBackend.PortsInUse))
	survey = calls.On(calls.Operator, calls.Here, "POST /v1/holder/survey",
		"Returns what the node observes of the backends of some services.", calls.With(NodeBackend.Survey))
	bypassing = calls.On(calls.Operator, calls.Here, "POST /v1/holder/bypassing",
		"Returns the local workloads that an egress IP selects, but that route around it.",
		calls.With(NodeBackend.Bypassing))
)

// managerRoutes returns the routes that managers serve. All others are rejected.
func managerRoutes(b Backend) []calls.Served {
	return append(calls.Of(b), join.By(b), terms.By(b), tokenRole.By(b), grant.By(b), renew.By(b), leave.By(b),
		updateSelf.By(b), release.By(b), managerReady.By(b), lostLog.By(b), history.By(b), learn.By(b),
		ownAvailability.By(b), drainIfRedundant.By(b), probePorts.By(b), claimSubnet.By(b))
}

// nodeRoutes returns the routes that every node serves to managers.
func nodeRoutes(node NodeBackend) []calls.Served {
	return []calls.Served{
		releaseIdle.By(node), awaitRemoval.By(node), confirmKeys.By(node), confirmUnlockKey.By(node),
		portsInUse.By(node),
		survey.By(node),
		bypassing.By(node),
	}
}
