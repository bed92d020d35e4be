package rpc

import (
	"context"
	"errors"
	"net/url"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// Inspector gives other nodes read-only access to a node, without involving a manager. Requests
// that reveal more about a host than its role in networks are restricted to managers; see
// docs/security.md.
type Inspector interface {
	// Doctor runs the node's diagnostics.
	Doctor(context.Context) (overlay.Diagnosis, error)
	// Traffic returns the traffic of the node's workloads, by peer.
	Traffic(context.Context) (traffic.Reading, error)
	// TraceEnd runs this node's end of a trace between two workloads.
	TraceEnd(context.Context, tracing.EndRequest) (tracing.EndReply, error)
	// Flows returns the node's flow logs.
	Flows(context.Context, flows.Query) (flows.Report, error)
	// AwaitPolicy waits until the node has tried to install a policy.
	AwaitPolicy(context.Context, PolicyQuery) (Outcome, error)
	// AwaitChange waits until the node has tried to apply a change to its kernel and its DNS server.
	AwaitChange(context.Context, Change) (Outcome, error)
	// Maintenance returns the progress of the node's drain or activation.
	Maintenance(context.Context) (overlay.Maintenance, error)
	// ProbeAddress returns the MAC of a machine that uses a proposed floating IP, or "".
	ProbeAddress(context.Context, overlay.FloatingAddress) (string, error)
	// Problems returns the node's list of problems.
	Problems(context.Context) ([]problem.Problem, error)
	// ReceivesProbes reports whether the caller's VXLAN probes arrive. It waits briefly for the next one.
	ReceivesProbes(context.Context) (bool, error)
	// Absences returns the node's containers that have a name, but cannot be reached by it.
	Absences(context.Context, tracing.NameQuery) ([]tracing.Absence, error)
	// Holder returns what may keep one of the node's workloads from accepting connections.
	Holder(context.Context, tracing.HolderQuery) (tracing.HolderReport, error)
}

// PolicyQuery names a version of a network's policy, which may be its removal.
type PolicyQuery struct {
	Network overlay.NetworkID     `json:"network"`
	Version overlay.PolicyVersion `json:"version"`
}

// Outcome is the result of installing a policy or another change on one node.
type Outcome struct {
	Refusal string `json:"refusal,omitempty"` // why it is not installed
}

var (
	doctor = calls.On(calls.Operator, calls.Here, "GET /v1/node/doctor", // level 8
		"Runs the node's diagnostics.", calls.List(Inspector.Doctor))
	nodeTraffic = calls.On(calls.Operator, calls.Here, "GET /v1/node/traffic", // level 8
		"Returns the traffic of the node's workloads, by peer.",
		calls.List(Inspector.Traffic))
	traceEnd = calls.On(calls.Member, calls.Here, "POST /v1/node/trace", // level 8
		"Traces test packets between one of the node's workloads and another workload.",
		calls.With(Inspector.TraceEnd))
	nodeFlows = calls.On(calls.Operator, calls.Here, "POST /v1/node/flows", // level 10
		"Returns the node's flow logs.", calls.With(Inspector.Flows))
	nodePolicy = calls.On(calls.Operator, calls.Here, "POST /v1/node/policy",
		"Waits until the node has tried to install a policy.", calls.With(Inspector.AwaitPolicy))
	nodeChange = calls.On(calls.Operator, calls.Here, "POST /v1/node/change",
		"Waits until the node has tried to apply a change.", calls.With(Inspector.AwaitChange))
	nodeMaintenance = calls.On(calls.Operator, calls.Here, "GET /v1/node/maintenance", // level 11
		"Returns the progress of the node's drain or activation.", calls.List(Inspector.Maintenance))
	probeAddress = calls.On(calls.Operator, calls.Here, "POST /v1/node/probe-address", // level 12
		"Checks whether another machine uses a proposed floating IP.", calls.With(Inspector.ProbeAddress))
	nodeProblems = calls.On(calls.Operator, calls.Here, "GET /v1/node/problems",
		"Returns the node's list of problems.", calls.List(Inspector.Problems))
	receivesProbes = calls.On(calls.Member, calls.Here, "GET /v1/node/receives-probes",
		"Reports whether the caller's VXLAN probes reach the node.", calls.List(Inspector.ReceivesProbes))
	nodeAbsences = calls.On(calls.Operator, calls.Here, "POST /v1/node/absences",
		"Returns the node's containers that have a name, but cannot be reached by it.", calls.With(Inspector.Absences))
	nodeHolder = calls.On(calls.Member, calls.Here, "POST /v1/node/holder",
		"Returns what may keep one of the node's workloads from accepting connections.", calls.With(Inspector.Holder))
)

// inspectionRoutes returns the routes with which nodes inspect each other.
func inspectionRoutes(node Inspector) []calls.Served {
	return []calls.Served{
		doctor.By(node), traceEnd.By(node), nodeTraffic.By(node), nodeFlows.By(node), nodePolicy.By(node),
		nodeChange.By(node), nodeMaintenance.By(node), probeAddress.By(node), nodeProblems.By(node), receivesProbes.By(node),
		nodeAbsences.By(node), nodeHolder.By(node),
	}
}

const (
	// ReadTimeout limits a request that inspects another node.
	ReadTimeout = 5 * time.Second

	// ExamineTimeout limits a node's diagnostics. It allows for reading 10,000 kernel entries while
	// waiting for unreachable peers.
	ExamineTimeout = 10 * time.Second

	responseTime = time.Second // for the response to arrive after the work

	// longWaitParam is the query parameter of a caller that waits for ExamineTimeout.
	longWaitParam = "long_wait"

	maxInspectResponse = 16 << 20 // response size limit; fits a report of 10,000 kernel differences
)

// gatherTimeout limits a node's work for an inspection, so that its response arrives in time.
func gatherTimeout(to calls.To) time.Duration {
	if to.Flag(longWaitParam) {
		return ExamineTimeout
	}
	return ReadTimeout - responseTime
}

// Read returns an inspector for another node. Each call takes at most ReadTimeout, extended by
// the latency. Doctor may take a second longer than ExamineTimeout.
func (c *NodeClient) Read(node overlay.NodeID) Inspector {
	return remoteInspector{
		node:    node,
		latency: c.Latency,
		Client:  calls.Client{Send: c.limitedSender(maxInspectResponse, node)},
	}
}

// remoteInspector inspects another node.
type remoteInspector struct {
	node    overlay.NodeID
	latency Latency
	calls.Client
}

func (r remoteInspector) Doctor(ctx context.Context) (overlay.Diagnosis, error) {
	var to calls.To
	if deadline, hasDeadline := ctx.Deadline(); !hasDeadline || time.Until(deadline) > ExamineTimeout+responseTime {
		to.Query = url.Values{longWaitParam: {"true"}}
	}
	return inspectWith(ctx, r, doctor, to, calls.None{})
}

func (r remoteInspector) Traffic(ctx context.Context) (traffic.Reading, error) {
	return inspect(ctx, r, nodeTraffic, calls.None{})
}

func (r remoteInspector) TraceEnd(ctx context.Context, q tracing.EndRequest) (tracing.EndReply, error) {
	return inspect(ctx, r, traceEnd, q)
}

func (r remoteInspector) Flows(ctx context.Context, q flows.Query) (flows.Report, error) {
	return inspect(ctx, r, nodeFlows, q)
}

func (r remoteInspector) AwaitPolicy(ctx context.Context, q PolicyQuery) (Outcome, error) {
	return inspect(ctx, r, nodePolicy, q)
}

func (r remoteInspector) AwaitChange(ctx context.Context, c Change) (Outcome, error) {
	return inspect(ctx, r, nodeChange, c)
}

func (r remoteInspector) Maintenance(ctx context.Context) (overlay.Maintenance, error) {
	return inspect(ctx, r, nodeMaintenance, calls.None{})
}

func (r remoteInspector) ProbeAddress(ctx context.Context, f overlay.FloatingAddress) (string, error) {
	return inspect(ctx, r, probeAddress, f)
}

func (r remoteInspector) Problems(ctx context.Context) ([]problem.Problem, error) {
	return inspect(ctx, r, nodeProblems, calls.None{})
}

func (r remoteInspector) ReceivesProbes(ctx context.Context) (bool, error) {
	return inspect(ctx, r, receivesProbes, calls.None{})
}

func (r remoteInspector) Absences(ctx context.Context, q tracing.NameQuery) ([]tracing.Absence, error) {
	return inspect(ctx, r, nodeAbsences, q)
}

func (r remoteInspector) Holder(ctx context.Context, q tracing.HolderQuery) (tracing.HolderReport, error) {
	return inspect(ctx, r, nodeHolder, q)
}

// inspect makes a call within ReadTimeout, and translates errors for the operator.
func inspect[In, Out any](
	ctx context.Context, r remoteInspector, route *calls.Call[Inspector, In, Out], in In,
) (Out, error) {
	return inspectWith(ctx, r, route, calls.To{}, in)
}

// inspectWith is like inspect, with query parameters.
func inspectWith[In, Out any](
	ctx context.Context, r remoteInspector, route *calls.Call[Inspector, In, Out], to calls.To, in In,
) (out Out, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.latency.Extend(gatherTimeout(to)+responseTime, ReadTrips))
	defer cancel()
	out, err = route.Ask(ctx, r.Client, to, in)
	if err == nil {
		return out, nil
	}

	if errors.Is(err, context.DeadlineExceeded) { // of the request or of the dial
		return out, overlay.Errorf(overlay.Unavailable, "node %s is unreachable", r.node.Short())
	}
	return out, explainMissingRoute(r.node, err)
}

// explainMissingRoute replaces the errors with which a node rejects a request that it does not know.
func explainMissingRoute(node overlay.NodeID, err error) error {
	lacksRoute := err != nil && (overlay.KindOf(err) == overlay.NotFound || overlay.HasCode(err, overlay.CodeNotManager))
	if lacksRoute {
		return overlay.Errorf(overlay.Unsupported,
			"node %s runs an older version of heddle that does not support this request; upgrade it",
			node.Short())
	}
	return err
}
