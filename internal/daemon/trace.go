//go:build linux

package daemon

import (
	"context"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/diag/trace"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Trace follows probes from one end to another and back. It asks no manager.
func (d *Daemon) Trace(ctx context.Context, r tracing.Request) (t tracing.Trace, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return t, err
	}
	by := trace.Tracer{Self: a.Self, Here: d}
	m := d.membership.current()
	if m == nil { // it has its own networks alone
		known := overlay.Copy{}
		if known.Endpoints, err = a.Endpoints(ctx); err != nil {
			return t, err
		}
		return by.Trace(ctx, known, r)
	}
	by.Node = m.others.Read
	known, err := d.Copy(ctx)
	if err != nil {
		return t, err
	}
	return by.Trace(ctx, known, r)
}

// mostFollowed bounds what other nodes can have this one do: each way takes some sockets, and 20 ms
// of a core.
const mostFollowed = 32

// TraceEnd is this node's end of a way.
func (d *Daemon) TraceEnd(
	ctx context.Context, r tracing.EndRequest,
) (reply tracing.EndReply, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return reply, err
	}
	if by := rpc.CallerOf(ctx); by.Node != "" {
		if r.Outside.IsValid() && by.Role == overlay.Worker {
			return reply, overlay.Errorf(overlay.Denied, "no worker has another node send something outside; run `heddle trace` there, or on a manager")
		}
		defer d.followed.Add(-1)
		if d.followed.Add(1) > mostFollowed {
			return reply, overlay.Errorf(overlay.Unavailable, "%d ways are traced here for other nodes at the moment; try again", mostFollowed)
		}
	}
	end := trace.Node{
		Name: a.Name, Kernel: d.core.kernel, Reconciler: d.core.loop, Agent: a, Zones: d.core.resolver.Zones(),
		FastPath: d.core.fastPath.Status(),
	}
	if m := d.membership.current(); m != nil {
		end.Nodes, end.Claims = m.facts().Nodes, m.gossip.Load().Claims
		end.DataPath, end.Ports = m.at.Local(), m.ports()
	}
	return end.End(ctx, r)
}
