//go:build linux

package daemon

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/diag/trace"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// explainFailure finds out why a local workload's connections fail. No workload sends or gets a packet.
func (d *Daemon) explainFailure(ctx context.Context, q failing.Question) failing.Explanation {
	a, err := d.membership.agent()
	names := d.core.resolver.Table()
	if err != nil || names == nil {
		return trace.NotChecked
	}

	x := trace.Explainer{
		Node: d.traceNode(ctx, a), Names: names, NameServers: d.core.upstreams.Addrs(), Silenced: silencedBy,
	}
	x.Name, x.Zones = d.name(), names.Zones()
	return x.Explain(ctx, q)
}

// lastHolder returns who had a name in a network when a local workload last reached it, as far as that is saved.
func (d *Daemon) lastHolder(network, name string) failing.Holder {
	var saved []failing.Known
	_ = d.core.store.LoadDestinations(&saved) // a trace works without them

	var latest failing.Known
	for _, k := range saved {
		if k.Network == network && k.Name == name && k.Last.After(latest.Last) {
			latest = k
		}
	}
	return latest.Holder
}

func silencedBy(labels map[string]string) []problem.Code {
	return new(problems.Silences).AddLabels(thisNode, labels)
}

// Holder returns what may keep one of this node's workloads from accepting connections. A worker learns
// only about the networks that it may join.
func (d *Daemon) Holder(ctx context.Context, q tracing.HolderQuery) (report tracing.HolderReport, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return report, err
	}
	caller := rpc.CallerOf(ctx)
	if caller.Node != "" {
		defer d.remoteTraces.Add(-1)
		if d.remoteTraces.Add(1) > maxRemoteTraces {
			return report, overlay.Errorf(overlay.Conflict, "too many traces in progress for other nodes (limit %d); try again", maxRemoteTraces)
		}
	}

	node := d.traceNode(ctx, a)
	node.Name = d.name()
	network, err := networkOfQuery(node, caller, q.Network)
	if err != nil {
		return report, err
	}
	if report, err = node.Holder(ctx, q); err != nil || q.Workload == "" {
		return report, err
	}

	if !report.IsAttached {
		report.IsEngineStopped = d.engines.HasStoppedEngine()
		all, _ := d.Absences(ctx, tracing.NameQuery{Name: q.Workload, Networks: []string{network}, IsInsideOnly: caller.Role == overlay.Worker})
		if i := slices.IndexFunc(all, func(a tracing.Absence) bool { return overlay.ShortName(a.Container) == q.Workload }); i >= 0 {
			report.Absence = &all[i]
		}
	}

	report.Silenced = d.core.cfg.Silence
	if report.IsAttached || report.Absence != nil {
		report.Silenced = slices.Concat(report.Silenced, d.silencedFor(ctx, node, q.Workload))
	}
	return report, nil
}

// networkOfQuery returns the name of a network, or an error if the caller may not ask about it.
func networkOfQuery(node trace.Node, caller rpc.Caller, id overlay.NetworkID) (string, error) {
	if node.State != nil {
		if network, isShared := node.State.Network(id); isShared {
			if caller.Role == overlay.Worker {
				return network.Name, access.CheckJoin(network, node.State.Nodes[caller.Node])
			}
			return network.Name, nil
		}
	}
	if z := node.Zones[id]; z != nil && caller.Node == "" {
		return z.Name, nil
	}
	return "", overlay.Errorf(overlay.Denied, "network %.12s is not one of the cluster's; see `heddle network ls`", id)
}

// silencedFor returns the codes in the label of a workload, which may be a stopped container.
func (d *Daemon) silencedFor(ctx context.Context, node trace.Node, workload string) (codes []problem.Code) {
	local, _ := node.Agent.Endpoints(ctx) // ctx has ended
	for _, e := range local {
		if e.Name == workload {
			codes = append(codes, silencedBy(e.Labels)...)
		}
	}
	for name, labels := range d.engines.Labels() {
		if name == workload {
			codes = append(codes, silencedBy(labels)...)
		}
	}
	return codes
}
