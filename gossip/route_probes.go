package gossip

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

const (
	replyTimeout = 600 * time.Millisecond // plus two round trips
	minResend    = 60 * time.Millisecond
)

// ask sends a probe until it is acknowledged, and returns the round-trip time. While nodes are slow to
// respond, it spreads the same number of packets over more than timeout.
func (n *Node) ask(ctx context.Context, probe frame, to overlay.NodeID, timeout time.Duration) (rtt time.Duration, ok bool) {
	timeout = n.backlog.congestion.stretch(timeout) + n.patience()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	probe.V, probe.Kind, probe.From = frameVersion, kindNodes, n.Self

	req := request{to: to, ack: make(chan frame, 1)}
	sent := map[uint64]time.Time{} // by the ID that the peer sees
	resend := time.NewTicker(max(minResend, timeout/10))
	defer resend.Stop()
	for {
		id := n.pushes.addRequest(req)
		context.AfterFunc(ctx, func() { n.pushes.dropRequest(id) })
		if isFirst := len(sent) == 0; isFirst && probe.Through == "" {
			n.backlog.congestion.noteSent(id)
		}
		probe.ID = n.pushes.peerPushID(id, to)
		sent[probe.ID] = time.Now()
		if !n.sendProbe(probe, to) {
			return 0, false
		}

		select {
		case ack := <-req.ack:
			return time.Since(sent[ack.ID]), true
		case <-resend.C:
		case <-ctx.Done():
			return 0, false
		}
	}
}

// sendProbe sends a probe or its acknowledgement, and reports false if there is no such way.
func (n *Node) sendProbe(f frame, to overlay.NodeID) bool {
	if f.Through != "" {
		f.To = to
	}
	packet, _ := json.Marshal(f) // cannot fail

	switch {
	case f.Way == pair.ByDirect:
		return n.membership.sendDirect(to, packet)
	case f.Way == pair.ByDetour:
		return n.membership.sendByDetour(to, packet)
	case f.Through != "":
		if !n.Paths.Pair(f.Through).HasAddress() { // this node could not connect to it as a relay
			return false
		}
		n.membership.send(f.Through, packet)
	default:
		n.membership.send(to, packet)
	}
	return true
}

// handleProbe processes a packet whose way is set.
func (n *Node) handleProbe(f frame) {
	switch {
	case f.Through == n.Self && f.To != n.Self:
		packet, _ := json.Marshal(frame{
			V: f.V, Kind: f.Kind, From: f.From, ID: f.ID, Way: f.Way, Through: f.Through, To: f.To,
		})
		n.membership.send(f.To, packet)
		return
	case f.Kind == kindAck:
		n.pushes.respond(f)
		return
	}

	nodes := n.Trust().Nodes
	if _, isMember := nodes[f.From]; !isMember {
		return
	}
	ack := n.ack(f)
	ack.Way, ack.Through = f.Way, f.Through
	replied := n.sendProbe(ack, f.From)

	asked := pair.Asked{Way: f.Way}
	relay := cmp.Or(f.Through, n.Self)
	if _, isMember := nodes[relay]; replied && isMember {
		asked.Relay = relay
	}
	n.Paths.Observe(f.From, asked)
}
