//go:build linux

package daemon

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/internal/relay"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

// newRelay returns the member's relay node, which is idle until the cluster has a NATed node.
func (m *member) newRelay() *relay.Node {
	return relay.New(relay.Config{
		Self:   m.nodeID(),
		Listen: m.port.Listener,
		Dial:   m.dialRelay,
		Peer:   pki.Peer,
		Log:    m.log,
		Member: func(id overlay.NodeID) bool {
			state := m.state()
			_, listed := state.Nodes[id]
			return listed && !state.Removed(id) && !m.gossip.Load().Removed(id)
		},
	})
}

// dialRelay opens a TLS connection to a relay's control port.
func (m *member) dialRelay(ctx context.Context, id overlay.NodeID, alpn string) (net.Conn, error) {
	addr, _ := m.controlAddr(id) // an unknown address fails below
	raw, err := tcpconn.Connect(ctx, addr.String())
	if err != nil {
		return nil, err
	}

	conn := tls.Client(raw, m.cred.PeerClient(id, alpn))
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}
	return conn, nil
}

// serveRelayed passes relayed traffic to gossip and the control port.
func (m *member) serveRelayed(g *gossip.Node) {
	m.relay.Receive(relay.Gossip, g.ReceiveRelayed)
	if m.isNATed() {
		m.relay.Accept(relay.Gossip, g.AcceptRelayed)
		m.relay.Accept(relay.Control, m.port.Serve)
	}
}

// gossipRelay implements gossip.Relay.
type gossipRelay struct{ node *relay.Node }

func (r gossipRelay) Send(to overlay.NodeID, packet []byte) { r.node.Send(to, relay.Gossip, packet) }

func (r gossipRelay) Dial(ctx context.Context, to overlay.NodeID) (net.Conn, error) {
	return r.node.Dial(ctx, to, relay.Gossip)
}

// dialNATed opens a stream to the control port of a NATed node.
func (m *member) dialNATed(ctx context.Context, to overlay.NodeID) (net.Conn, error) {
	return m.relay.Dial(ctx, to, relay.Control)
}

// newNodeClient returns a client for queries to other nodes. The caller must close it.
func (m *member) newNodeClient() *rpc.NodeClient {
	client := rpc.NewNodeClient(m.cred, nil, m.controlAddr)
	client.Relay = m.dialNATed
	return client
}

// isNATed reports whether this node has joined as a NATed node.
func (m *member) isNATed() bool {
	row, _ := m.self()
	return row.NATed()
}

// advertised returns the address of one of this node's ports, as the other nodes know it.
func (m *member) advertised(port uint16) netip.AddrPort {
	if m.isNATed() {
		return netip.AddrPortFrom(overlay.RelayedAddr(m.nodeID()), port)
	}
	return netip.AddrPortFrom(m.addrs.Advertise, port)
}
