package local

import (
	"context"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/tracing"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// Node is what the daemon does for its own node. All methods may be called concurrently.
type Node interface {
	Init(context.Context, overlay.InitRequest) (overlay.MemberReply, error)
	Join(context.Context, overlay.JoinRequest) (overlay.MemberReply, error)
	Leave(ctx context.Context, force bool) error
	// Recover has the manager on the node go on alone when the others are lost for good.
	Recover(context.Context, overlay.RecoverRequest) (overlay.Recovery, error)
	// Restore makes the node the only manager of a cluster that a backup has.
	Restore(context.Context, overlay.RestoreRequest) (overlay.Recovery, error)
	// Unlock goes on as the manager that the node was before its restart.
	Unlock(context.Context, UnlockRequest) error
	Status(context.Context) (overlay.Status, error)
	// Doctor looks for what is wrong on the node. It may take some seconds.
	Doctor(context.Context) (overlay.Diagnosis, error)
	// DoctorOf looks for what is wrong on the node that ref names, or on all where it is "". One
	// that does not answer has that as a problem.
	DoctorOf(ctx context.Context, ref string) ([]overlay.Diagnosis, error)
	Attach(context.Context, overlay.AttachRequest) (overlay.AttachReply, error)
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	// Resolve answers what workloads of a network would be told of a name. It asks nobody.
	Resolve(context.Context, overlay.ResolveRequest) (overlay.ResolveReply, error)
	RotateKeys(context.Context) error
	// Copy is what the node itself holds of the cluster. It asks nobody.
	Copy(context.Context) (overlay.Copy, error)
	// Events tells what has happened in the cluster.
	Events(context.Context, event.Request) (event.Page, error)
	// AllTraffic is what workloads receive and send: those of this node and, on a manager, those of
	// all nodes that answer.
	AllTraffic(context.Context) ([]traffic.Reading, error)
	// Trace follows probes from one workload to another and back. It asks no manager.
	Trace(context.Context, tracing.Request) (tracing.Trace, error)
	// Cluster answers what the node does not do for itself alone.
	Cluster() calls.Cluster
}

// LeaveRequest takes this node out of its cluster.
type LeaveRequest struct {
	// although workloads are attached, no manager answers, or it is the last manager
	Force bool `json:"force"`
}

// UnlockRequest opens this manager's disk.
type UnlockRequest struct {
	Key string `json:"key"` // as `heddle unlock-key` shows it
}

var (
	initialise = calls.On(calls.User, calls.Here, "POST /v1/init",
		"Makes a cluster of this node.", calls.With(Node.Init)).Streamed()
	join = calls.On(calls.User, calls.Here, "POST /v1/join",
		"Brings this node into a cluster.", calls.With(Node.Join)).Streamed()
	leave = calls.On(calls.User, calls.Here, "POST /v1/leave",
		"Takes this node out of its cluster.", leaving).Streamed()
	recovered = calls.On(calls.User, calls.Here, "POST /v1/recover",
		"Has the manager on this node go on alone when the others are lost for good.",
		calls.With(Node.Recover)).Streamed()
	restored = calls.On(calls.User, calls.Here, "POST /v1/restore",
		"Makes this node, which is in no cluster, the only manager of one that a backup has.",
		calls.With(Node.Restore)).Streamed().Lengthy()
	unlock = calls.On(calls.User, calls.Here, "POST /v1/unlock",
		"Opens this manager's disk after a restart.", unlocking).Streamed()
	status = calls.On(calls.User, calls.Here, "GET /v1/status",
		"Shows the node as it sees itself, without asking a manager.", calls.List(Node.Status))
	diagnose = calls.On(calls.User, calls.Here, "GET /v1/doctor",
		"Looks for what is wrong on the node.", examining)
	diagnoseAll = calls.On(calls.User, calls.Here, "GET /v1/doctor/nodes?node",
		"Looks for what is wrong on all nodes, or on one. Managers' hosts alone are answered.",
		examiningAll)
	attach = calls.On(calls.User, calls.Here, "POST /v1/attach",
		"Gives a workload a place in a network; then its interface is up.",
		calls.With(Node.Attach)).Streamed()
	detach = calls.On(calls.User, calls.Here, "POST /v1/detach",
		"Takes a workload off.", calls.With(Node.Detach)).Streamed()
	resolve = calls.On(calls.User, calls.Here, "GET /v1/resolve?name&network",
		"Finds the addresses of a name in a network as its workloads do.", resolving)
	rotateKeys = calls.On(calls.User, calls.Here, "POST /v1/keys/rotate",
		"Replaces this node's WireGuard keys; then its peers use the new ones.",
		rotating).Streamed()
	held = calls.On(calls.User, calls.Here, "GET /v1/copy",
		"Shows what the node itself holds of the cluster, without asking a manager.",
		calls.List(Node.Copy))
	events = calls.On(calls.User, calls.Here, "GET /v1/events?since&after&wait&local",
		"Tells what has happened in the cluster, the oldest first.", telling)
	passing = calls.On(calls.User, calls.Here, "GET /v1/traffic",
		"Shows what workloads receive and send: this node's and, on a manager, all nodes'.",
		calls.List(Node.AllTraffic))
)

// Of are the calls that n answers for itself.
func Of(n Node) []calls.Served {
	return []calls.Served{
		initialise.By(n), join.By(n), leave.By(n), recovered.By(n), restored.By(n),
		unlock.By(n), status.By(n), diagnose.By(n), diagnoseAll.By(n),
		attach.By(n), detach.By(n), resolve.By(n), rotateKeys.By(n), held.By(n),
		events.By(n), traced.By(n), passing.By(n),
	}
}

func leaving(ctx context.Context, n Node, _ calls.To, r LeaveRequest) (none calls.None, err error) {
	return none, n.Leave(ctx, r.Force)
}

func unlocking(
	ctx context.Context, n Node, _ calls.To, r UnlockRequest,
) (none calls.None, err error) {
	return none, n.Unlock(ctx, r)
}

func rotating(ctx context.Context, n Node, _ calls.To, _ struct{}) (none calls.None, err error) {
	return none, n.RotateKeys(ctx)
}

func examining(ctx context.Context, n Node, _ calls.To, _ calls.None) (overlay.Diagnosis, error) {
	httpjson.Waiting(ctx, "this host to be examined")
	return n.Doctor(ctx)
}

func examiningAll(
	ctx context.Context, n Node, to calls.To, _ calls.None,
) ([]overlay.Diagnosis, error) {
	httpjson.Waiting(ctx, "the nodes to be examined")
	return n.DoctorOf(ctx, to.Query.Get("node"))
}

func resolving(
	ctx context.Context, n Node, to calls.To, _ calls.None,
) (overlay.ResolveReply, error) {
	r := overlay.ResolveRequest{Name: to.Query.Get("name"), Network: to.Query.Get("network")}
	return n.Resolve(ctx, r)
}
