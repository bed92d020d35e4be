package relay

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/hashicorp/yamux"
)

// server accepts the sessions of the nodes that use this one as a relay.
type server struct {
	stop func()
}

// startServer accepts sessions on both channels, until the server is stopped.
func (n *Node) startServer() *server {
	ctx, cancel := context.WithCancel(context.Background())
	var listeners []net.Listener
	for ch, alpn := range alpns {
		l := n.cfg.Listen(alpn)
		listeners = append(listeners, l)
		n.tasks.Go(func() { n.acceptSessions(ctx, l, channel(ch)) })
	}

	return &server{stop: func() {
		cancel()
		for _, l := range listeners {
			l.Close()
		}
	}}
}

// acceptSessions serves the connections to l until it is closed.
func (n *Node) acceptSessions(ctx context.Context, l net.Listener, ch channel) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		n.tasks.Go(func() { n.serve(ctx, conn, ch) })
	}
}

// authenticate returns the node in the certificate of a connection.
func (n *Node) authenticate(conn net.Conn) (peer rawID, ok bool) {
	tlsConn, ok := conn.(interface{ ConnectionState() tls.ConnectionState })
	if !ok {
		return peer, false
	}
	id, err := n.cfg.Peer(tlsConn.ConnectionState())
	if err != nil || id == n.cfg.Self || !n.cfg.Member(id) {
		return peer, false
	}
	return parseID(id)
}

// serve runs the session of one client until it ends or ctx is done.
func (n *Node) serve(ctx context.Context, conn net.Conn, ch channel) {
	peer, ok := n.authenticate(conn)
	if !ok {
		conn.Close()
		return
	}
	s := newSession(conn, sessionKey{peer: peer, channel: ch}, false)
	stop := context.AfterFunc(ctx, s.close)
	defer stop()

	slots := make(chan struct{}, maxStreamsPerCaller)
	spliceWithinLimit := func(c *yamux.Stream) {
		defer c.Close()
		select {
		case slots <- struct{}{}:
			n.splice(s, c)
			<-slots
		default:
		}
	}

	_ = s.run(handlers{ // the client reports failures
		started: func() { n.register(s) },
		frame:   func(f frame) { n.fromClient(s, f) },
		stream:  spliceWithinLimit,
	})
	n.unregister(s)
}

// register makes s its node's only session on that channel.
func (n *Node) register(s *session) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.cfg.Member(s.id) { // removed since the handshake
		s.close()
		return
	}
	if old := n.clients[s.sessionKey]; old != nil {
		old.close()
	}
	n.clients[s.sessionKey] = s
}

// unregister forgets a session that has ended, unless it was already replaced.
func (n *Node) unregister(s *session) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.clients[s.sessionKey] == s {
		delete(n.clients, s.sessionKey)
	}
}

// client returns a node's session with this relay, or nil.
func (n *Node) client(key sessionKey) *session {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.clients[key]
}

// fromClient delivers or forwards a frame that a node has sent to this relay.
func (n *Node) fromClient(from *session, f frame) {
	if f.kind != kindDatagram || f.service.channel() != from.channel || !from.isOpen() {
		return
	}
	if f.node == n.self {
		n.deliver(from.id, f)
		return
	}

	to := n.client(sessionKey{peer: f.node, channel: from.channel})
	if !to.healthy() {
		from.send(frame{kind: kindNoRoute, node: f.node})
	}
	if to == nil {
		n.unroutable.Add(1)
		return
	}

	f.node = from.peer // a relay names the source
	if n.enqueue(to, f) {
		n.forwarded.Add(1)
	}
}
