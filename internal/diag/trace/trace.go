//go:build linux

// Package trace implements `heddle trace`. It follows a packet between two ends and back, and
// reports for each stage the desired state, the observed state and whether a probe got there.
//
// Each node inspects its own end ([Node.End]) while probes travel in both directions, and derives
// the stages from a [Reading]. The node that started the trace joins both ends and locates the
// fault. No manager is needed.
package trace

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Tracer runs traces. It need not be on the node of either end.
type Tracer struct {
	Self overlay.NodeID
	Here rpc.Readable                      // this node
	Node func(overlay.NodeID) rpc.Readable // returns a client for another node
}

// Trace resolves both ends from known and queries their nodes. If a node does not respond, its
// stages are replaced by one that reports the error.
func (t Tracer) Trace(
	ctx context.Context, known overlay.Copy, r tracing.Request,
) (out tracing.Trace, err error) {
	path, err := resolve(known, r)
	if err != nil {
		return out, err
	}
	if path.client.IsValid() {
		return t.fromClient(ctx, path, known.Endpoints), nil
	}
	out = tracing.Trace{
		From: path.source(), To: path.to, Network: path.from.NetworkName, Port: path.port,
	}
	switch {
	case path.outside.IsValid():
		out.There, out.Back = t.outside(ctx, path)
	case path.other.ID != "":
		out.There, out.Back = t.between(ctx, path)
	default: // a service without a backend
		out.There.Answer, out.Back.Answer = notSent, notSent
	}
	if path.service != nil {
		prepend(&out.There, *path.service)
	}
	return out, nil
}

// between traces between two endpoints, which may be on the same node.
func (t Tracer) between(ctx context.Context, w path) (forward, back tracing.Way) {
	q := tracing.EndRequest{
		Endpoint: w.from.ID, Other: w.other.ID, Six: w.six, Port: w.port, Service: w.via,
		Mark: mark(), OtherMark: mark(),
	}
	answer := t.ask(ctx, w.other.Node, w.other.NodeName, tracing.EndRequest{
		Endpoint: w.other.ID, Other: w.from.ID, Six: w.six, Own: w.port,
		Mark: q.OtherMark, OtherMark: q.Mark,
	})
	near, far := <-t.ask(ctx, w.from.Node, w.from.NodeName, q), <-answer
	forward, back = joinBoth(near, far)
	if far.err != nil && (near.Answer == answered || near.Answer == refused) {
		back.Answer = "replies arrive"
	}
	return forward, back
}

// outside traces from an endpoint to an external address. If the address belongs to a node, it also
// queries that node about the published port.
func (t Tracer) outside(ctx context.Context, w path) (forward, back tracing.Way) {
	answer := t.ask(ctx, w.from.Node, w.from.NodeName, tracing.EndRequest{
		Endpoint: w.from.ID, Outside: w.outside, Six: w.six, Port: w.port, Mark: mark(),
	})
	far := reply{}
	if w.node.ID != "" && w.port.Port != 0 {
		far = <-t.ask(ctx, w.node.ID, w.node.Name,
			tracing.EndRequest{Published: w.outside, Own: w.port})
	}
	near := <-answer
	far.Replied = near.Replied
	forward = join(near, far, false)
	if !near.Replied && near.Answer != answered {
		return forward, tracing.Way{Answer: "no reply"}
	}
	if near.Answer == refused { // a refusal also proves that the return path works
		near.Answer = answered
	}
	near.Out = near.In
	return forward, join(near, reply{}, false)
}

const notSent = "not sent"

// mark returns a random dynamic port (RFC 6335) that identifies a probe.
func mark() uint16 { return uint16(49152 + rand.N(16384)) }

// reply is a node's report on its end, or the error from requesting it.
type reply struct {
	tracing.EndReply
	node string
	err  error
}

// ask queries a node, which may be this one. The reply arrives within rpc.ReadTime even if the node
// hangs.
func (t Tracer) ask(
	ctx context.Context, id overlay.NodeID, name string, q tracing.EndRequest,
) <-chan reply {
	node := t.Here
	if id != t.Self {
		node = t.Node(id)
	}
	ctx, cancel := context.WithTimeout(ctx, rpc.ReadTimeout)
	got, out := make(chan reply, 1), make(chan reply, 1)
	go func() {
		end, err := node.TraceEnd(ctx, q)
		got <- reply{end, name, err}
	}()
	go func() {
		defer cancel()
		select {
		case r := <-got:
			out <- r
		case <-ctx.Done():
			out <- reply{node: name, err: fmt.Errorf("no response within %v", rpc.ReadTimeout)}
		}
	}()
	return out
}

func address(e overlay.Endpoint, six bool) netip.Addr {
	if six {
		return e.IPv6.Addr()
	}
	return e.IPv4.Addr()
}
