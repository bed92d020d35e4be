//go:build linux

package trace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// announceTimeout bounds the wait for nodes to acknowledge an announcement.
const announceTimeout = 2 * time.Second

// maxExpected limits the test packets in one announcement. A trace needs one for each backend.
const maxExpected = 1024

// announcements holds the test packets that each node is about to see.
type announcements map[overlay.NodeID][]tracing.TestPacket

// add records a test packet from one endpoint to another, which both of their nodes see.
func (a announcements) add(from, to overlay.Endpoint, ipv6 bool, port overlay.ProtoPort, mark uint16) {
	p := tracing.TestPacket{Network: from.NetworkID, To: address(to, ipv6), Port: port, Mark: mark}
	a[from.Node] = append(a[from.Node], p)
	if to.Node != from.Node {
		a[to.Node] = append(a[to.Node], p)
	}
}

// announce tells the nodes about test packets, so that their policies do not log them. A failure
// does not stop the trace, which reports an unreachable node itself.
func (t Tracer) announce(ctx context.Context, view overlay.Copy, all announcements) {
	ctx, cancel := context.WithTimeout(ctx, t.Latency.Extend(announceTimeout, rpc.NodeTrips))
	defer cancel()

	anyPolicy := slices.ContainsFunc(view.Networks, func(n overlay.NetworkRow) bool { return n.Policy.Mode != "" })
	var wg sync.WaitGroup
	for node, packets := range all {
		if !anyPolicy && node != t.Self { // outside a cluster, view has no networks
			continue
		}
		for part := range slices.Chunk(packets, maxExpected) {
			wg.Go(func() { <-t.queryEnd(ctx, node, "", tracing.EndRequest{Expect: part}) })
		}
	}
	wg.Wait()
}

// expect keeps test packets out of this node's flow logs.
func (n Node) expect(packets []tracing.TestPacket) error {
	if len(packets) > maxExpected {
		return overlay.Errorf(overlay.Invalid, "too many test packets (%d); announce at most %d", len(packets), maxExpected)
	}

	var errs []error
	for _, p := range packets {
		if p.Network != "" {
			errs = append(errs, n.expectIn(p.Network, p.To, p.Port, p.Mark))
			continue
		}

		published := n.publishedPorts()
		hostPort := datapath.Port{Proto: p.Port.Proto, Port: p.Port.Port, At: p.To}
		for _, b := range backendsOf(published, hostPort) {
			network := overlay.NetworkID(portsIn(published, b.Within).Owner)
			port := overlay.ProtoPort{Proto: p.Port.Proto, Port: b.At.Port()}
			errs = append(errs, n.expectIn(network, b.At.Addr(), port, p.Mark))
		}
	}
	return errors.Join(errs...)
}

// expectIn keeps one test packet out of a network's flow log, unless the network's policy excludes the
// node that asks for it.
func (n Node) expectIn(id overlay.NetworkID, to netip.Addr, port overlay.ProtoPort, mark uint16) error {
	z := n.Zones[id]
	if z == nil || z.Policy == nil || !to.IsValid() {
		return nil
	}
	if n.Caller != nil && !z.Policy.AdmitsNode(*n.Caller) {
		return nil
	}
	return n.Kernel.ExpectProbe(namespaceOf(id), protocolOf(port), netip.AddrPortFrom(to, port.Port), mark)
}
