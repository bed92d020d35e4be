package raftnode

import (
	"context"
	"crypto/tls"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
)

// address is a Raft address of the form NODE@HOST:PORT, which tells the dialer whose key to expect.
type address struct{ text string }

func (a address) Network() string { return "tcp" }
func (a address) String() string  { return a.text }

func serverAddress(id overlay.NodeID, hostport string) raft.ServerAddress {
	return raft.ServerAddress(string(id) + "@" + hostport)
}

// stream carries Raft over TLS connections from the control port (raft.StreamLayer).
type stream struct {
	net.Listener
	self overlay.NodeID
	cred *pki.Credentials
	dial func(context.Context, overlay.NodeID, netip.AddrPort) (net.Conn, error) // see Config.Dial

	mu     sync.Mutex
	open   map[*streamConn]bool
	closed bool
}

type streamConn struct {
	net.Conn
	s    *stream
	peer pki.Subject
}

func (c *streamConn) Close() error {
	c.s.forget(c)
	return c.Conn.Close()
}

func (s *stream) forget(c *streamConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, c)
}

// track registers a connection, so that it can be closed later.
func (s *stream) track(conn net.Conn, cs tls.ConnectionState) (net.Conn, error) {
	peer, err := s.cred.PeerSubject(cs)
	if err != nil {
		conn.Close()
		return nil, err
	}

	tracked := &streamConn{Conn: conn, s: s, peer: peer}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		conn.Close()
		return nil, net.ErrClosed
	}
	s.open[tracked] = true
	return tracked, nil
}

func (s *stream) Accept() (net.Conn, error) {
	for {
		conn, err := s.Listener.Accept()
		if err != nil {
			return nil, err
		}

		tlsConn, ok := conn.(interface{ ConnectionState() tls.ConnectionState })
		if !ok {
			conn.Close()
			continue
		}
		if tracked, err := s.track(conn, tlsConn.ConnectionState()); err == nil {
			return tracked, nil
		}
	}
}

func (s *stream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id, hostport, ok := strings.Cut(string(to), "@")
	if !ok {
		return nil, overlay.Errorf(overlay.Internal, "missing node ID in Raft address %q", to)
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	raw, err := s.connect(ctx, overlay.NodeID(id), hostport)
	if err != nil {
		return nil, err
	}

	conn := tls.Client(raw, s.cred.ForRaft(overlay.NodeID(id)))
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}
	return s.track(conn, conn.ConnectionState())
}

func (s *stream) connect(ctx context.Context, id overlay.NodeID, hostport string) (net.Conn, error) {
	at, err := netip.ParseAddrPort(hostport)
	if err != nil || s.dial == nil {
		return new(net.Dialer).DialContext(ctx, "tcp", hostport)
	}
	return s.dial(ctx, id, at)
}

func (s *stream) Addr() net.Addr {
	return address{string(serverAddress(s.self, s.Listener.Addr().String()))}
}

// Close closes the listener and all connections.
func (s *stream) Close() error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.drop(func(pki.Subject) bool { return true })
	return s.Listener.Close()
}

// drop closes the connections whose peer satisfies match.
func (s *stream) drop(match func(pki.Subject) bool) {
	s.mu.Lock()
	open := slices.Collect(maps.Keys(s.open))
	s.mu.Unlock()

	for _, c := range open {
		if match(c.peer) {
			c.Close()
		}
	}
}
