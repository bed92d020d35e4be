package paths

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"net"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/relay"
	"github.com/heddle-net/heddle/overlay/paths/tunnel"
)

// A detour takes the path of the workloads' traffic: inside WireGuard if that is direct, and otherwise
// through a relay.

// ErrNoDetour means that a peer needs a detour, and has none.
var ErrNoDetour = errors.New("the node is not reachable directly, and this node has no relay")

// openDetours creates the relay and the tunnels, which are idle until a path needs them.
func (p *Paths) openDetours() {
	c := p.cfg
	p.Relay = relay.New(relay.Config{
		Self:   c.Self,
		Listen: func(alpn string) net.Listener { return c.Control.Listener(alpn) },
		Peer:   func(s tls.ConnectionState) (overlay.NodeID, error) { return c.Control.Peer(s) },
		Dial:   p.dialRelay,
		Member: p.isListed,
		Log:    c.Log,
	})
	p.Tunnels = tunnel.New(tunnel.Config{
		Host:      c.Host,
		Self:      c.Self,
		NodeKey:   func(id overlay.NodeID) (ed25519.PublicKey, bool) { return c.Nodes()[id].Key, p.isListed(id) },
		RoundTrip: p.Trips.Longest,
		Observe:   p.Observe,
		Relay:     p.Relay.Send,
		Receive:   p.receiveDetoured,
		Accept:    p.acceptDetoured,
		Log:       c.Log,
	})

	p.Relay.Receive(relay.Gossip, p.receiveDetoured)
	for _, service := range []relay.Service{relay.Gossip, relay.Control} {
		p.Relay.Accept(service, func(conn net.Conn) { p.acceptDetoured(service, conn) })
	}
	for _, service := range []relay.Service{relay.Paths, relay.WireGuard0, relay.WireGuard1} {
		p.Relay.Receive(service, func(from overlay.NodeID, b []byte) { p.Tunnels.ReceiveRelayed(from, service, b) })
	}
}

// updateRelays connects to the relays for NATed nodes, and to those that pairs have chosen.
func (l *loop) updateRelays() {
	if !l.hasCluster {
		return
	}
	relays := slices.Clone(l.standingRelays)
	for _, id := range l.ChosenRelays() {
		if l.isListed(id) && !slices.Contains(relays, id) {
			relays = append(relays, id)
		}
	}
	l.Relay.Update(relays)

	nodes := l.cfg.Nodes()
	l.Relay.SetDrained(slices.DeleteFunc(relays, func(id overlay.NodeID) bool {
		return nodes[id].Availability != overlay.Drain
	}))
}

// dialRelay opens a TLS connection to a relay's control port.
func (p *Paths) dialRelay(ctx context.Context, id overlay.NodeID, alpn string) (net.Conn, error) {
	raw, err := p.DialDirect(ctx, id, p.cfg.Nodes()[id].Control)
	if err != nil {
		return nil, err
	}
	conn, err := p.cfg.Control.Secure(ctx, raw, id, alpn)
	if err != nil {
		raw.Close()
		return nil, err
	}
	return conn, nil
}

// isInband reports whether the tunnel to a peer is direct, and has just carried traffic.
func (p *Paths) isInband(id overlay.NodeID) bool {
	return p.current.Load().tunnels[id].responds && p.Tunnels.HasHeard(id)
}

// Send sends a gossip packet by a detour, without blocking. It reports false if there is none.
func (p *Paths) Send(to overlay.NodeID, packet []byte) bool {
	if p.isInband(to) {
		p.Tunnels.Send(to, packet)
		return true
	}
	return p.Relay.Send(to, relay.Gossip, packet)
}

// DialGossip opens an unauthenticated stream to a peer's gossip port by a detour.
func (p *Paths) DialGossip(ctx context.Context, to overlay.NodeID) (net.Conn, error) {
	return p.dialDetour(ctx, to, relay.Gossip)
}

func (p *Paths) dialDetour(ctx context.Context, to overlay.NodeID, service relay.Service) (net.Conn, error) {
	if p.isInband(to) {
		return p.Tunnels.Dial(ctx, to, service)
	}
	return p.Relay.Dial(ctx, to, service)
}

func (p *Paths) receiveDetoured(from overlay.NodeID, packet []byte) {
	if route := p.Pair(from); route.IsDirect() && route.Peer.Gossip.IsValid() {
		p.Observe(from, pair.News)
	}
	p.gossip.ReceiveDetoured(from, packet)
}

func (p *Paths) acceptDetoured(service relay.Service, conn net.Conn) {
	if service == relay.Control {
		p.cfg.Control.Serve(conn)
	} else {
		p.gossip.AcceptDetoured(conn)
	}
}
