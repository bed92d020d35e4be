//go:build linux

// Package trace follows a packet from one end to another and back: what each place on the way
// should be like, what the kernel has there, and how far a probe came.
//
// Each node reads its own end ([Node.End]) while probes are on both ways, and judges that by
// itself: the stages are functions over a Reading. Who asks joins the two ends, and finds the place
// where the way breaks off. No manager is needed.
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

// Tracer traces from any node.
type Tracer struct {
	Self overlay.NodeID
	Here rpc.Readable                      // this node
	Node func(overlay.NodeID) rpc.Readable // another one
}

// Trace asks the nodes of both ends, by what is known here. Where one does not answer, that is said
// in place of its stages.
func (t Tracer) Trace(
	ctx context.Context, known overlay.Copy, r tracing.Request,
) (out tracing.Trace, err error) {
	way, err := find(known, r)
	if err != nil {
		return out, err
	}
	if way.client.IsValid() {
		return t.fromClient(ctx, way, known.Endpoints), nil
	}
	out = tracing.Trace{
		From: way.beginning(), To: way.to, Network: way.from.NetworkName, Port: way.port,
	}
	switch {
	case way.outside.IsValid():
		out.There, out.Back = t.outside(ctx, way)
	case way.other.ID != "":
		out.There, out.Back = t.between(ctx, way)
	default: // a service without a backend
		out.There.Answer, out.Back.Answer = notSent, notSent
	}
	if way.service != nil {
		begin(&out.There, *way.service)
	}
	return out, nil
}

// between asks the nodes of two endpoints, which may be one.
func (t Tracer) between(ctx context.Context, w way) (there, back tracing.Way) {
	q := tracing.EndRequest{
		Endpoint: w.from.ID, Other: w.other.ID, Six: w.six, Port: w.port, Service: w.via,
		Mark: mark(), OtherMark: mark(),
	}
	answer := t.ask(ctx, w.other.Node, w.other.NodeName, tracing.EndRequest{
		Endpoint: w.other.ID, Other: w.from.ID, Six: w.six, Own: w.port,
		Mark: q.OtherMark, OtherMark: q.Mark,
	})
	near, far := <-t.ask(ctx, w.from.Node, w.from.NodeName, q), <-answer
	there, back = joinBoth(near, far)
	if far.err != nil && (near.Answer == answered || near.Answer == refused) {
		back.Answer = "answers come back"
	}
	return there, back
}

// outside asks the node of an endpoint about the way to an address, and whose that is, if it is a
// node's, about the port that is published there.
func (t Tracer) outside(ctx context.Context, w way) (there, back tracing.Way) {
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
	there = join(near, far, false)
	if !near.Replied && near.Answer != answered {
		return there, tracing.Way{Answer: "nothing came back"}
	}
	if near.Answer == refused { // which comes back, too
		near.Answer = answered
	}
	near.Out = near.In
	return there, join(near, reply{}, false)
}

const notSent = "nothing was sent"

// mark is one that hardly anything else has at the moment: see RFC 6335 on dynamic ports.
func mark() uint16 { return uint16(49152 + rand.N(16384)) }

// reply is what a node told of its end, or why it did not.
type reply struct {
	tracing.EndReply
	node string
	err  error
}

// ask asks a node, which may be this one. The answer comes within api.ReadTime, whatever hangs.
func (t Tracer) ask(
	ctx context.Context, id overlay.NodeID, name string, q tracing.EndRequest,
) <-chan reply {
	node := t.Here
	if id != t.Self {
		node = t.Node(id)
	}
	ctx, cancel := context.WithTimeout(ctx, rpc.ReadTime)
	got, out := make(chan reply, 1), make(chan reply, 1)
	go func() {
		told, err := node.TraceEnd(ctx, q)
		got <- reply{told, name, err}
	}()
	go func() {
		defer cancel()
		select {
		case r := <-got:
			out <- r
		case <-ctx.Done():
			out <- reply{node: name, err: fmt.Errorf("it has not answered within %v", rpc.ReadTime)}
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
