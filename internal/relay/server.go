package relay

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/hashicorp/yamux"
)

// server accepts the sessions of other nodes while this node is a relay.
type server struct {
	stop func()
}

func (n *Node) startServer() *server {
	ctx, cancel := context.WithCancel(context.Background())
	var listeners []net.Listener
	for ch, alpn := range alpns {
		l := n.cfg.Listen(alpn)
		listeners = append(listeners, l)
		n.tasks.Go(func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				n.tasks.Go(func() { n.serve(ctx, conn, channel(ch)) })
			}
		})
	}
	return &server{stop: func() {
		cancel()
		for _, l := range listeners {
			l.Close()
		}
	}}
}

// authenticate returns the node in the certificate of a connection.
func (n *Node) authenticate(conn net.Conn) (peer rawID, ok bool) {
	c, ok := conn.(interface{ ConnectionState() tls.ConnectionState })
	if !ok {
		return peer, false
	}
	id, err := n.cfg.Peer(c.ConnectionState())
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
	s := newSession(conn, sessionKey{peer, ch}, false)
	defer context.AfterFunc(ctx, s.close)()
	streams := make(chan struct{}, maxStreamsPerCaller)
	_ = s.run(false, handlers{ // the client reports failures
		started: func() { n.register(s) },
		frame:   func(f frame) { n.fromClient(s, f) },
		stream: func(c *yamux.Stream) {
			defer c.Close()
			select {
			case streams <- struct{}{}:
				n.splice(s, c)
				<-streams
			default:
			}
		},
	})
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.clients[s.sessionKey] == s {
		delete(n.clients, s.sessionKey)
	}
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
	to := n.client(sessionKey{f.node, from.channel})
	if !to.healthy() {
		from.send(frame{kind: kindNoRoute, node: f.node})
	}
	if f.node = from.peer; to == nil {
		n.unroutable.Add(1)
	} else if n.enqueue(to, f) {
		n.forwarded.Add(1)
	}
}
