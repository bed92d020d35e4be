//go:build linux

// Package trace implements `heddle trace`. It follows a packet between two ends and back, and
// reports for each stage the desired state, the observed state and whether a probe got there.
//
// Each node inspects its own end ([Node.End]) while probes travel in both directions, and derives
// the stages from an [EndState]. The node that started the trace joins both ends and locates the
// fault. No manager is needed.
package trace

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Tracer runs traces. It need not be on the node of either end.
type Tracer struct {
	LastBackends map[overlay.ServiceID]services.LastBackend // of the services that have had one

	Self  overlay.NodeID
	Local rpc.Inspector                      // this node
	Node  func(overlay.NodeID) rpc.Inspector // returns a client for another node

	Latency rpc.Latency // optional
	// Absences finds the containers that have a name which leads nowhere. It is optional.
	Absences func(context.Context, tracing.NameQuery) []tracing.Absence
	// LastHolder returns who had a name in a network when this node's workloads last reached it. It is optional.
	LastHolder func(network, name string) failing.Holder

	Floating     []overlay.FloatingAddress
	FloatingRows func(context.Context) ([]overlay.FloatingRow, error) // asks a manager
}

// Trace resolves both ends from view and queries their nodes. If a node does not respond, its
// stages are replaced by one that reports the error.
func (t Tracer) Trace(
	ctx context.Context, view overlay.Copy, r tracing.Request,
) (out tracing.Trace, err error) {
	p, err := resolve(view, t.Floating, r)
	if err != nil {
		return out, t.explainName(ctx, view.Nodes, p, r.To, err)
	}
	if p.empty != nil {
		p.empty.last = t.LastBackends[p.empty.id]
		*p.service = t.explainEmpty(ctx, view.Nodes, p.from, *p.empty, *p.service)
	}
	if p.floating != nil {
		return namePolicy(t.toFloating(ctx, p, view)), nil
	}
	return namePolicy(t.follow(ctx, p, view)), nil
}

// follow queries the nodes on a resolved path.
func (t Tracer) follow(ctx context.Context, p path, view overlay.Copy) (out tracing.Trace) {
	if p.client.IsValid() {
		return t.fromClient(ctx, p, view.Endpoints)
	}

	out = tracing.Trace{
		From: p.source(), To: p.to, Network: p.from.NetworkName, Port: p.port,
	}
	switch {
	case p.external.IsValid():
		var src tracing.EndReply
		out.There, out.Back, src = t.toExternal(ctx, p, view)
		if e, found := p.exitEndpoint(src); found {
			p.from, p.anyNetwork = e, false
			return t.follow(ctx, p, view)
		}
		out.From.Addr = cmp.Or(src.Source, out.From.Addr)
	case p.target.ID != "":
		out.There, out.Back, out.Path = t.betweenEndpoints(ctx, p, view)
	default: // a service without a backend
		out.There.Answer, out.Back.Answer = notSent, notSent
	}
	if p.service != nil {
		prepend(&out.There, *p.service)
	}
	return out
}

// betweenEndpoints traces between two endpoints, which may be on the same node. It also returns the
// path from the source's node to the destination's.
func (t Tracer) betweenEndpoints(
	ctx context.Context, p path, view overlay.Copy,
) (forward, back tracing.Way, between overlay.PeerPath) {
	q := tracing.EndRequest{
		Endpoint:    p.from.ID,
		Other:       p.target.ID,
		Six:         p.ipv6,
		Port:        p.port,
		Service:     p.vip,
		Mark:        newProbeMark(),
		OtherMark:   newProbeMark(),
		ServiceMark: newProbeMark(),
	}

	expected := announcements{}
	expected.add(p.from, p.target, p.ipv6, p.port, q.Mark)
	expected.add(p.target, p.from, p.ipv6, overlay.ProtoPort{}, q.OtherMark)
	for _, b := range p.behindVIP {
		expected.add(p.from, b, p.ipv6, p.port, q.ServiceMark)
	}
	t.announce(ctx, view, expected)

	pending := t.queryEnd(ctx, p.target.Node, p.target.NodeName, tracing.EndRequest{
		Endpoint:  p.target.ID,
		Other:     p.from.ID,
		Six:       p.ipv6,
		Own:       p.port,
		Mark:      q.OtherMark,
		OtherMark: q.Mark,
	})
	src := <-t.queryEnd(ctx, p.from.Node, p.from.NodeName, q)
	dst := <-pending

	forward, back = joinUnderPolicy(src, dst, protocolOf(p.port))
	forward = withPolicy(forward, src)
	if dst.err != nil && src.gotReply() {
		back.Answer = "replies arrive"
	}
	return forward, back, src.Path
}

// toExternal traces from an endpoint to an external address. If the address belongs to a node, it
// also queries that node about the published port. source is the reply of the endpoint's node.
func (t Tracer) toExternal(
	ctx context.Context, p path, view overlay.Copy,
) (forward, back tracing.Way, source tracing.EndReply) {
	packet := tracing.TestPacket{Network: p.from.NetworkID, To: p.external, Port: p.port, Mark: newProbeMark()}
	expected := announcements{p.from.Node: {packet}}
	toPublishedPort := p.node.ID != "" && p.port.Port != 0
	if toPublishedPort {
		packet.Network = ""
		expected[p.node.ID] = append(expected[p.node.ID], packet)
	}
	t.announce(ctx, view, expected)

	pending := t.queryEnd(ctx, p.from.Node, p.from.NodeName, tracing.EndRequest{
		Endpoint: p.from.ID, Outside: p.external, Six: p.ipv6, Port: p.port, Mark: packet.Mark,
	})
	dst := reply{}
	if toPublishedPort {
		dst = <-t.queryEnd(ctx, p.node.ID, p.node.Name,
			tracing.EndRequest{Published: p.external, Own: p.port})
	}
	src := <-pending

	dst.Replied = src.Replied
	mayBeIgnored := p.port.Proto == "udp" && src.Answer == hostinfo.ErrNoAnswer.Error() && dst.err == nil
	forward = withPolicy(join(src, dst, mayBeIgnored), src)
	if mayBeIgnored && forward.Fault == nil {
		forward.Answer = "the probe is sent, and a UDP server need not reply; a later firewall may also have dropped it"
	}
	if !src.Replied && src.Answer != answered {
		return forward, tracing.Way{Answer: "no reply"}, src.EndReply
	}

	// The return path is made of the source's incoming stages alone.
	if src.Answer == refused { // a refusal also proves that the return path works
		src.Answer = answered
	}
	src.Out = src.In
	return forward, join(src, reply{}, false), src.EndReply
}

const notSent = "not sent"

// firstProbeMark is above Linux's default ip_local_port_range, so that a mark is not the port of an
// application's connection.
const firstProbeMark = 61000

var (
	probeMarkOrder = sync.OnceValue(func() []int { return rand.Perm(1<<16 - firstProbeMark) })
	probeMarksUsed atomic.Uint64
)

// newProbeMark returns a random port that identifies a probe. None repeats until all have been used,
// because concurrent traces with one mark would take each other's port and packets.
func newProbeMark() uint16 {
	order := probeMarkOrder()
	return uint16(firstProbeMark + order[probeMarksUsed.Add(1)%uint64(len(order))])
}

// reply is a node's report on its end, or the error from requesting it.
type reply struct {
	tracing.EndReply
	node string
	err  error
}

// queryEnd queries a node, which may be this one. The reply arrives within a timeout even if the
// node hangs.
func (t Tracer) queryEnd(
	ctx context.Context, id overlay.NodeID, name string, q tracing.EndRequest,
) <-chan reply {
	node := t.Local
	if id != t.Self {
		node = t.Node(id)
	}

	timeout := t.Latency.Extend(rpc.ReadTimeout, rpc.ReadTrips)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	response, out := make(chan reply, 1), make(chan reply, 1)
	go func() {
		end, err := node.TraceEnd(ctx, q)
		response <- reply{EndReply: end, node: name, err: err}
	}()
	go func() {
		defer cancel()
		select {
		case r := <-response:
			out <- r
		case <-ctx.Done():
			out <- reply{node: name, err: fmt.Errorf("no response within %v", timeout.Truncate(100*time.Millisecond))}
		}
	}()
	return out
}

func address(e overlay.Endpoint, ipv6 bool) netip.Addr {
	if ipv6 {
		return e.IPv6.Addr()
	}
	return e.IPv4.Addr()
}
