package gossip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
)

// Relay carries gossip to and from NATed nodes. A packet uses it if either node is NATed, because
// UDP may be blocked. A stream uses it only if the destination is.
type Relay interface {
	// Send sends a packet without blocking.
	Send(to overlay.NodeID, packet []byte)
	// Dial opens an unauthenticated stream to a NATed node's gossip port.
	Dial(ctx context.Context, to overlay.NodeID) (net.Conn, error)
}

var errNoRelay = errors.New("the node is behind NAT, and this node has no relay")

func isRelayed(addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	return err == nil && overlay.IsRelayedAddr(at.Addr())
}

// relayRouter is a memberlist transport that sends packets through the relay if they need it.
type relayRouter struct {
	memberlist.NodeAwareTransport
	relay     Relay
	selfNATed bool
}

func (r relayRouter) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if !r.selfNATed && !isRelayed(to.Addr) {
		return r.NodeAwareTransport.WriteToAddress(b, to)
	}
	if r.relay == nil {
		return time.Time{}, errNoRelay
	}
	r.relay.Send(overlay.NodeID(to.Name), b)
	return time.Now(), nil
}

// dialRelayed opens a stream to the NATed node with a placeholder address. If node is "", it is
// looked up by that address.
func (t *transport) dialRelayed(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error) {
	if t.relay == nil {
		return nil, errNoRelay
	}

	if node == "" {
		at, _ := netip.ParseAddrPort(addr) // isRelayed has parsed it
		for id, listed := range t.trust().Nodes {
			if listed.Gossip.Addr() == at.Addr() {
				node = id
			}
		}
	}
	return t.relay.Dial(ctx, node)
}

// ReceiveRelayed processes a packet from the relay. It does not block or keep the slice.
func (n *Node) ReceiveRelayed(from overlay.NodeID, packet []byte) {
	t, ok := n.wire.(*transport)
	if !ok || len(packet) == 0 {
		return
	}

	// memberlist replies to the address and name inside a packet, so this one is only for its logs.
	source := net.UDPAddrFromAddrPort(netip.AddrPortFrom(overlay.RelayedAddr(from), 0))
	select {
	case t.packets <- &memberlist.Packet{Buf: slices.Clone(packet), From: source, Timestamp: time.Now()}:
	default: // memberlist is behind
	}
}

// AcceptRelayed authenticates and serves a stream from the relay, and takes ownership of it.
func (n *Node) AcceptRelayed(conn net.Conn) {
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

// ackNodes returns the acknowledgement of a stream of node records. A NATed sender gets this node's
// record with it, because this node cannot connect back if the sender has lost its relays.
func (n *Node) ackNodes(f frame) frame {
	ack := n.ack(f)
	if r, _ := n.Record(f.From); r.NATed() && len(f.Nodes) > 0 {
		ack.Nodes = []overlay.SignedNode{n.signedSelf()}
	}
	return ack
}
