//go:build linux

package daemon

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"
	"time"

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
		Self: m.cred.Identity().Node, Listen: m.port.Listener, Dial: m.dialRelay, Peer: pki.Peer, Log: m.log,
		Member: func(id overlay.NodeID) bool {
			f := m.state()
			_, listed := f.Nodes[id]
			return listed && !f.Removed(id) && !m.gossip.Load().Removed(id)
		},
	})
}

func (m *member) dialRelay(ctx context.Context, id overlay.NodeID, alpn string) (net.Conn, error) {
	at, _ := m.controlAddr(id) // an unknown address fails below
	raw, err := tcpconn.Connect(ctx, at.String())
	if err != nil {
		return nil, err
	}
	c := tls.Client(raw, m.cred.PeerClient(id, alpn))
	if err := c.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}
	return c, nil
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
	c := rpc.NewNodeClient(m.cred, nil, m.controlAddr)
	c.Relay = m.dialNATed
	return c
}

// isNATed reports whether this node has joined as a NATed node.
func (m *member) isNATed() bool {
	row, _ := m.self()
	return row.NATed()
}

// advertised returns the address of one of this node's ports, as the other nodes know it.
func (m *member) advertised(port uint16) netip.AddrPort {
	if m.isNATed() {
		return netip.AddrPortFrom(overlay.RelayedAddr(m.cred.Identity().Node), port)
	}
	return netip.AddrPortFrom(m.addrs.Advertise, port)
}

// relayGrace is how long a join waits for the other relays once one is connected.
const relayGrace = 500 * time.Millisecond

// awaitRelays waits until this node is connected to its relays, so that other nodes can reach it
// when its join returns. It reports whether any relay is connected.
func (m *member) awaitRelays(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for first := (time.Time{}); ; {
		all := m.relay.Relays()
		total := len(all)
		connected := len(slices.DeleteFunc(all, func(s relay.Status) bool { return s.Err != nil }))
		if connected > 0 && first.IsZero() {
			first = time.Now()
		}
		if connected > 0 && (connected == total || time.Since(first) > relayGrace) {
			return true
		}
		select {
		case <-ctx.Done():
			return connected > 0
		case <-tick.C:
		}
	}
}
