package gossip

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// AnnounceTo sends this node's record to whichever node listens at an address. That node then
// connects back, and the two exchange the rest. This reconnects a cluster in which all addresses
// have changed.
func (n *Node) AnnounceTo(ctx context.Context, at netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	c, err := n.wire.Dial(ctx, at.String(), "")
	if err != nil {
		return overlay.Errorf(overlay.Unavailable, "failed to connect to a cluster node at %s: %w", at,
			err)
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })
	defer stop()
	self := []overlay.SignedNode{n.SignedNodes()[n.Self]}
	if err = send(c, frame{Kind: kindNodes, From: n.Self, Nodes: self}); err == nil {
		var ack frame
		if ack, err = receive(c); err == nil {
			n.AddNodes(ack.Nodes) // see ackNodes
		}
	}
	if err != nil {
		return overlay.Errorf(overlay.Unavailable, "no response from the node at %s: %w", at, err)
	}
	return nil
}
