//go:build linux

package daemon

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/internal/relay"
	"github.com/heddle-net/heddle/overlay"
)

// newRelay returns the member's relay node, which is idle until some route needs a relay.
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
	raw, err := m.gossip.Load().DialDirect(ctx, id, addr)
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
	m.relay.Receive(relay.Gossip, g.ReceiveDetoured)
	m.relay.Accept(relay.Gossip, g.AcceptDetoured)
	m.relay.Accept(relay.Control, m.port.Serve)
}

// updateRelays connects to the relays for NATed nodes, and to those that routes have chosen.
func (m *member) updateRelays() {
	m.relaysMu.Lock()
	defer m.relaysMu.Unlock()

	nodes := m.state().Nodes
	relays := overlay.Relays(nodes)
	for _, id := range m.gossip.Load().ChosenRelays() {
		if _, isMember := nodes[id]; isMember && !slices.Contains(relays, id) {
			relays = append(relays, id)
		}
	}
	m.relay.Update(relays)
	m.relay.SetDrained(drainedRelays(relays, nodes))
}

// newNodeClient returns a client for queries to other nodes. The caller must close it.
func (m *member) newNodeClient() *rpc.NodeClient {
	client := rpc.NewNodeClient(m.cred, nil, m.controlAddr)
	client.Dial = m.dialControl
	client.Latency = m.latency()
	return client
}

// isNATed reports whether the member runs as a NATed node.
func (m *member) isNATed() bool { return m.nated }

// advertised returns the address of one of this node's ports, as the other nodes know it.
func (m *member) advertised(port uint16) netip.AddrPort {
	if m.isNATed() {
		return netip.AddrPortFrom(overlay.RelayedAddr(m.nodeID()), port)
	}
	return netip.AddrPortFrom(m.addrs.Advertise, port)
}
