//go:build linux

package daemon

import (
	"cmp"
	"context"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/diag/trace"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Trace follows probes along the forward and return paths between two ends. It does not need a
// manager.
func (d *Daemon) Trace(ctx context.Context, r tracing.Request) (t tracing.Trace, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return t, err
	}
	by := trace.Tracer{Self: a.Self, Local: d}
	m := d.membership.current()
	if m == nil { // only node-local networks exist
		known := overlay.Copy{}
		if known.Endpoints, err = a.Endpoints(ctx); err != nil {
			return t, err
		}
		return by.Trace(ctx, known, r)
	}
	by.Node, by.Floating, by.FloatingRows = m.peers.Read, m.state().Floating, m.floatingRows
	known, err := d.Copy(ctx)
	if err != nil {
		return t, err
	}
	return by.Trace(ctx, known, r)
}

// maxRemoteTraces limits concurrent traces on behalf of other nodes. Each takes several sockets and
// 20 ms of CPU time.
const maxRemoteTraces = 32

// TraceEnd runs this node's part of a trace.
func (d *Daemon) TraceEnd(
	ctx context.Context, r tracing.EndRequest,
) (reply tracing.EndReply, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return reply, err
	}
	if by := rpc.CallerOf(ctx); by.Node != "" {
		if r.Outside.IsValid() && by.Role == overlay.Worker {
			return reply, overlay.Errorf(overlay.Denied, "a worker cannot make another node send probes outside the cluster; run `heddle trace` on that node or on a manager")
		}
		defer d.remoteTraces.Add(-1)
		if d.remoteTraces.Add(1) > maxRemoteTraces {
			return reply, overlay.Errorf(overlay.Unavailable, "too many traces in progress for other nodes (limit %d); try again", maxRemoteTraces)
		}
	}
	end := trace.Node{
		Name: a.Name, Kernel: d.core.kernel, Reconciler: d.core.loop, Agent: a, Zones: d.core.resolver.Zones(),
		FastPath: d.core.fastPath.Status(), Policies: d.core.flows,
	}
	if m := d.membership.current(); m != nil {
		f := m.state()
		if err := checkMayTrace(ctx, f, a, cmp.Or(r.Backend, r.Endpoint)); err != nil {
			return reply, err
		}
		end.Nodes, end.Claims = f.Nodes, func(id overlay.NetworkID) []*overlay.Claim {
			n, _ := f.Network(id)
			return access.Claims(n.Policy, f.Nodes, m.gossip.Load().Claims(id))
		}
		if by := rpc.CallerOf(ctx); by.Role == overlay.Worker {
			end.Caller = new(f.Nodes[by.Node])
		}
		end.Transit = f.Params.ActiveTransitSubnet(m.gossip.Load().Nodes())
		end.DataPath, end.Ports, end.Floating = m.addrs.Local(), m.dataPorts(), tracedFloatingIPs{m}
	}
	return end.End(ctx, r)
}

// checkMayTrace returns an error if the caller is a worker that the policy of the endpoint's network
// excludes. It may remember endpoints from before, and a trace would describe them.
func checkMayTrace(ctx context.Context, f *overlay.ClusterState, a *agent.Agent, id overlay.EndpointID) error {
	by := rpc.CallerOf(ctx)
	if by.Role != overlay.Worker {
		return nil
	}
	local, err := a.Endpoints(ctx)
	for _, e := range local {
		if e.ID == id {
			n, _ := f.Network(e.NetworkID)
			return access.CheckJoin(n, f.Nodes[by.Node])
		}
	}
	return err
}
