package gossip

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
)

func isRelayed(addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	return err == nil && overlay.IsRelayedAddr(at.Addr())
}

// dialDetour opens a stream to the node with a placeholder address. If node is "", it is
// looked up by that address.
func (t *transport) dialDetour(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error) {
	if node == "" {
		at, _ := netip.ParseAddrPort(addr) // isRelayed has parsed it
		for id, listed := range t.trust().Nodes {
			if listed.Gossip.Addr() == at.Addr() {
				node = id
			}
		}
	}
	return t.paths.DialGossip(ctx, node)
}

// ReceiveDetoured processes a packet that has taken a detour. It does not block or keep the slice.
func (n prober) ReceiveDetoured(from overlay.NodeID, packet []byte) {
	if len(packet) == 0 {
		return
	}

	// memberlist replies to the address and name inside a packet, so this one is only for its logs.
	source := net.UDPAddrFromAddrPort(netip.AddrPortFrom(overlay.RelayedAddr(from), 0))
	n.wire.Inject(&memberlist.Packet{Buf: slices.Clone(packet), From: source, Timestamp: time.Now()})
}

// Inject implements wire.
func (t *transport) Inject(p *memberlist.Packet) {
	select {
	case t.packets <- p:
	default: // memberlist is behind
	}
}

// AcceptDetoured authenticates and serves a stream that has taken a detour, and takes ownership of it.
func (n prober) AcceptDetoured(conn net.Conn) {
	t, ok := n.wire.(*transport)
	from := sourcePrefix(conn.RemoteAddr())
	if !ok || t.handshakes.acquire(from) == nil {
		conn.Close()
		return
	}
	defer t.handshakes.release(from)

	t.handshake(&firstByteConn{Conn: conn})
}

// claimedAddr returns the data-path address that a record claims, or the zero value. A NATed node
// claims none, because hosts in different sites may have the same local address.
func claimedAddr(r overlay.NodeRecord) netip.Addr {
	if r.NATed() {
		return netip.Addr{}
	}
	return r.DataPath()
}

// ackNodes returns the acknowledgement of a stream of node records. The sender gets this node's record
// with it, because this node may be unable to connect back.
func (n *Node) ackNodes(f frame) frame {
	ack := n.ack(f)
	if len(f.Nodes) > 0 {
		ack.Nodes = []overlay.SignedNode{n.signedSelf()}
	}
	return ack
}
