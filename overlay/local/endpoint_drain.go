package local

import (
	"context"
	"net/url"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// Drainer is a [Node] that can take single workloads out of service.
type Drainer interface {
	DrainWorkload(context.Context, overlay.WorkloadRef) (overlay.WorkloadProgress, error)
	ActivateWorkload(context.Context, overlay.WorkloadRef) (overlay.WorkloadProgress, error)
	WorkloadProgress(context.Context, overlay.WorkloadRef) (overlay.WorkloadProgress, error)
}

var (
	drainWorkloadCall = calls.On(calls.User, calls.Here, "POST /v1/workload/drain",
		"Take a workload on this node out of DNS and load balancing. It keeps its connections.",
		withDrainer(Drainer.DrainWorkload))
	activateWorkloadCall = calls.On(calls.User, calls.Here, "POST /v1/workload/activate",
		"Return a drained workload on this node to service.", withDrainer(Drainer.ActivateWorkload))
	workloadProgressCall = calls.On(calls.User, calls.Here, "GET /v1/workload/progress?name&network",
		"Get the readiness, the drain state and the open connections of a workload on this node.",
		handleWorkloadProgress)
)

var errNoDrainer = overlay.Errorf(overlay.Unsupported,
	"this daemon cannot drain workloads or report their readiness; upgrade and restart heddle")

func withDrainer(
	method func(Drainer, context.Context, overlay.WorkloadRef) (overlay.WorkloadProgress, error),
) func(context.Context, Node, calls.To, overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	return func(ctx context.Context, n Node, _ calls.To, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
		d, ok := n.(Drainer)
		if !ok {
			return overlay.WorkloadProgress{}, errNoDrainer
		}
		return method(d, ctx, w)
	}
}

func handleWorkloadProgress(ctx context.Context, n Node, to calls.To, _ calls.None) (overlay.WorkloadProgress, error) {
	w := overlay.WorkloadRef{Name: to.Query.Get("name"), Network: to.Query.Get("network")}
	return withDrainer(Drainer.WorkloadProgress)(ctx, n, to, w)
}

// DrainWorkload takes a workload on this node out of DNS and load balancing, until it is activated or
// its container restarts. Poll [Client.WorkloadProgress] to wait for the effect. Repeating it is safe.
func (c *Client) DrainWorkload(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	return drainWorkloadCall.Ask(ctx, c.Client, calls.To{}, w)
}

// ActivateWorkload undoes [Client.DrainWorkload]. It does nothing to a workload that is not drained.
func (c *Client) ActivateWorkload(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	return activateWorkloadCall.Ask(ctx, c.Client, calls.To{}, w)
}

// WorkloadProgress returns the progress of a workload on this node. The error is NotFound if it has
// exited or is in no heddle network.
func (c *Client) WorkloadProgress(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	to := calls.To{Query: url.Values{"name": {w.Name}, "network": {w.Network}}}
	return workloadProgressCall.Ask(ctx, c.Client, to, calls.None{})
}
