package local

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/tracing"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// Node is the server side of the API, which the daemon implements. Its methods may be called
// concurrently.
type Node interface {
	Init(context.Context, overlay.InitRequest) (overlay.MemberReply, error)
	Join(context.Context, overlay.JoinRequest) (overlay.MemberReply, error)
	Leave(ctx context.Context, force bool) error
	// Recover forces a new single-manager cluster after quorum is permanently lost.
	Recover(context.Context, overlay.RecoverRequest) (overlay.Recovery, error)
	// Restore restores a cluster from a backup, with this node as its only manager.
	Restore(context.Context, overlay.RestoreRequest) (overlay.Recovery, error)
	// Unlock unlocks this manager after a restart with autolock enabled.
	Unlock(context.Context, UnlockRequest) error
	Status(context.Context) (overlay.Status, error)
	// Doctor runs the diagnostic checks on this node. It may take several seconds.
	Doctor(context.Context) (overlay.Diagnosis, error)
	// DoctorOf runs the diagnostic checks on the node that ref names, or on all nodes if ref is
	// empty. An unreachable node is reported as a problem in its diagnosis.
	DoctorOf(ctx context.Context, ref string) ([]overlay.Diagnosis, error)
	Attach(context.Context, overlay.AttachRequest) (overlay.AttachReply, error)
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	// Resolve resolves a DNS name as a workload in the network would, from local state.
	Resolve(context.Context, overlay.ResolveRequest) (overlay.ResolveReply, error)
	RotateKeys(context.Context) error
	// Copy returns the node's cached view of the cluster.
	Copy(context.Context) (overlay.Copy, error)
	// Events returns a page of events.
	Events(context.Context, event.Request) (event.Page, error)
	// AllTraffic returns traffic statistics for this node's workloads. On a manager, it includes
	// all reachable nodes.
	AllTraffic(context.Context) ([]traffic.Reading, error)
	// Trace traces the path from one workload to another and back. It does not need a manager.
	Trace(context.Context, tracing.Request) (tracing.Trace, error)
	// Cluster returns the backend for cluster-wide calls.
	Cluster() calls.Cluster
}

// LeaveRequest removes this node from its cluster.
type LeaveRequest struct {
	// Force leaves even if workloads are attached, no manager is reachable, or this is the last
	// manager.
	Force bool `json:"force"`
}

// UnlockRequest unlocks this manager after a restart.
type UnlockRequest struct {
	Key string `json:"key"` // as printed by `heddle unlock-key`
}

// Any user of the socket may make these calls, and the node that receives one serves it. Each entry gives
// the route, the summary and the handler; see [calls.On]. A Streamed call reports its progress, and a
// Lengthy one accepts a request as large as the cluster state.
var (
	initCall = calls.On(calls.User, calls.Here, "POST /v1/init",
		"Create a cluster with this node as its first manager.", calls.With(Node.Init)).Streamed()
	joinCall = calls.On(calls.User, calls.Here, "POST /v1/join",
		"Join this node to a cluster.", calls.With(Node.Join)).Streamed()
	leaveCall = calls.On(calls.User, calls.Here, "POST /v1/leave",
		"Remove this node from its cluster.", handleLeave).Streamed()
	recoverCall = calls.On(calls.User, calls.Here, "POST /v1/recover",
		"Force a new single-manager cluster on this manager after quorum is permanently lost.",
		calls.With(Node.Recover)).Streamed()
	restoreCall = calls.On(calls.User, calls.Here, "POST /v1/restore",
		"Restore a cluster from a backup. This node must not be in a cluster, and becomes the only manager.",
		calls.With(Node.Restore)).Streamed().Lengthy()
	unlockCall = calls.On(calls.User, calls.Here, "POST /v1/unlock",
		"Unlock this manager after a restart.", handleUnlock).Streamed()

	statusCall = calls.On(calls.User, calls.Here, "GET /v1/status",
		"Get this node's status without contacting a manager.", calls.List(Node.Status))
	doctorCall = calls.On(calls.User, calls.Here, "GET /v1/doctor",
		"Run diagnostic checks on this node.", handleDoctor)
	doctorAllCall = calls.On(calls.User, calls.Here, "GET /v1/doctor/nodes?node",
		"Run diagnostic checks on all nodes, or on one. Available only on a manager.",
		handleDoctorAll)

	attachCall = calls.On(calls.User, calls.Here, "POST /v1/attach",
		"Attach a workload to a network and wait until its interface is up.",
		calls.With(Node.Attach)).Streamed()
	detachCall = calls.On(calls.User, calls.Here, "POST /v1/detach",
		"Detach a workload from one network, or from all.", calls.With(Node.Detach)).Streamed()
	resolveCall = calls.On(calls.User, calls.Here, "GET /v1/resolve?name&network",
		"Resolve a DNS name as a workload in the network would.", handleResolve)
	rotateKeysCall = calls.On(calls.User, calls.Here, "POST /v1/keys/rotate",
		"Rotate this node's WireGuard keys and wait until its peers use the new ones.",
		handleRotateKeys).Streamed()

	copyCall = calls.On(calls.User, calls.Here, "GET /v1/copy",
		"Get this node's cached view of the cluster without contacting a manager.",
		calls.List(Node.Copy))
	eventsCall = calls.On(calls.User, calls.Here, "GET /v1/events?since&after&wait&local&last",
		"List cluster events, oldest first.", handleEvents)
	trafficCall = calls.On(calls.User, calls.Here, "GET /v1/traffic",
		"Get traffic statistics for this node's workloads or, on a manager, for all nodes.",
		calls.List(Node.AllTraffic))
)

// Of returns the calls that a node serves itself, bound to n.
func Of(n Node) []calls.Served {
	return []calls.Served{
		initCall.By(n), joinCall.By(n), leaveCall.By(n), recoverCall.By(n), restoreCall.By(n),
		unlockCall.By(n), statusCall.By(n), doctorCall.By(n), doctorAllCall.By(n),
		attachCall.By(n), detachCall.By(n), resolveCall.By(n), rotateKeysCall.By(n), copyCall.By(n),
		eventsCall.By(n), traceCall.By(n), trafficCall.By(n), flowsCall.By(n), tagsCall.By(n),
		availabilityCall.By(n), maintenanceCall.By(n), dockerCleanupCall.By(n), problemsCall.By(n),
		drainWorkloadCall.By(n), activateWorkloadCall.By(n), workloadProgressCall.By(n), drainAtStartCall.By(n), leaseDrainCall.By(n),
		runHookCall.By(n), exposedPortsCall.By(n),
	}
}

func handleLeave(ctx context.Context, n Node, _ calls.To, r LeaveRequest) (calls.None, error) {
	return calls.None{}, n.Leave(ctx, r.Force)
}

func handleUnlock(ctx context.Context, n Node, _ calls.To, r UnlockRequest) (calls.None, error) {
	return calls.None{}, n.Unlock(ctx, r)
}

func handleRotateKeys(ctx context.Context, n Node, _ calls.To, _ struct{}) (calls.None, error) {
	return calls.None{}, n.RotateKeys(ctx)
}

func handleDoctor(ctx context.Context, n Node, _ calls.To, _ calls.None) (overlay.Diagnosis, error) {
	httpjson.Waiting(ctx, "the checks on this host")
	return n.Doctor(ctx)
}

func handleDoctorAll(
	ctx context.Context, n Node, to calls.To, _ calls.None,
) ([]overlay.Diagnosis, error) {
	httpjson.Waiting(ctx, "the checks on the nodes")
	return n.DoctorOf(ctx, to.Query.Get("node"))
}

func handleResolve(
	ctx context.Context, n Node, to calls.To, _ calls.None,
) (overlay.ResolveReply, error) {
	r := overlay.ResolveRequest{Name: to.Query.Get("name"), Network: to.Query.Get("network")}
	return n.Resolve(ctx, r)
}
