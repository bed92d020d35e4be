package gossip

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// AnnounceTo sends this node's record to whichever node listens at an address. That node then
// connects back, and the two exchange the rest. This reconnects a cluster in which all addresses
// have changed. It returns the node that responded.
func (n *Node) AnnounceTo(ctx context.Context, at netip.AddrPort) (overlay.NodeID, error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()

	conn, err := n.wire.Dial(ctx, at.String(), "")
	if err != nil {
		return "", overlay.Errorf(overlay.Unavailable,
			"failed to connect to a cluster node at %s: %w", at, err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	defer stop()

	self := []overlay.SignedNode{n.SignedNodes()[n.Self]}
	ack, err := sendAndReceive(conn, frame{Kind: kindNodes, From: n.Self, Nodes: self})
	if err != nil {
		return "", overlay.Errorf(overlay.Unavailable, "no response from the node at %s: %w", at, err)
	}
	n.AddNodes(ack.Nodes) // see ackNodes
	return ack.From, nil
}
