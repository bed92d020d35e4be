package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/heddle-net/heddle/overlay"
)

// Each stream can make its receiver buffer 256 KiB.
const (
	maxStreamsPerCaller = 128 // that a relay splices for one node
	maxStreamsPerRelay  = 512 // that a node accepts from one relay

	openTimeout = 5 * time.Second // for the first frame of a stream
	// streamCloseTimeout is how long a closed stream waits for the other end to close it too.
	streamCloseTimeout = 15 * time.Second
)

// ErrNoRoute means that no relay has a working session with both this node and the destination.
var ErrNoRoute = errors.New("the node is not connected to any reachable relay")

// Accept sets the acceptor of a service's streams, which takes ownership of them. It is called
// concurrently, and may block. Streams are not authenticated end to end; run TLS inside them.
func (n *Node) Accept(s Service, acceptor func(net.Conn)) { n.acceptors[s].Store(&acceptor) }

// Dial opens a stream to a service on another node.
func (n *Node) Dial(ctx context.Context, to overlay.NodeID, service Service) (net.Conn, error) {
	raw, _ := parseID(to)
	var tried []*session
	for ctx.Err() == nil {
		s, direct := n.route(raw, controlChannel, tried)
		isRetry := len(tried) > 0
		if s == nil || (isRetry && !s.healthy()) {
			return nil, ErrNoRoute
		}
		if c, err := n.dialThrough(ctx, s, direct, raw, service); err == nil {
			return c, nil
		}
		tried = append(tried, s)
	}
	return nil, ctx.Err()
}

// dialThrough opens a stream over one session. direct is set if it is the destination's own.
func (n *Node) dialThrough(
	ctx context.Context, s *session, direct bool, to rawID, service Service,
) (net.Conn, error) {
	if direct {
		c, err := s.open(openFrame(service, n.self, 0))
		return n.newStream(c, to, s.rtt), err
	}

	c, err := s.open(openFrame(service, to, 0))
	if err != nil {
		return nil, err
	}

	// If the relay has died, give up as soon as its session is stale, so that another one is tried.
	ctx, cancel := context.WithTimeout(ctx, staleAfter+2*s.rtt)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = c.SetReadDeadline(time.Now()) })
	_, rtt, err := readOpen(c)
	if !stop() || err != nil {
		c.Close()
		return nil, ErrNoRoute
	}
	return n.newStream(c, to, s.rtt+rtt), nil
}

// open opens a stream and sends its first frame.
func (s *session) open(first []byte) (*yamux.Stream, error) {
	c, err := s.mux.OpenStream()
	if err != nil {
		return nil, err
	}
	if _, err := c.Write(first); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// openFrame returns the encoded first frame of a stream.
func openFrame(service Service, node rawID, rtt time.Duration) []byte {
	payload := binary.BigEndian.AppendUint32(nil, uint32(rtt.Microseconds()))
	return frame{kind: kindOpen, service: service, node: node, payload: payload}.appendTo(nil)
}

// readOpen reads the first frame of a stream.
func readOpen(r io.Reader) (f frame, rtt time.Duration, err error) {
	reader := frameReader{r: r}
	if f, err = reader.next(); err != nil {
		return f, 0, err
	}
	if f.kind != kindOpen || len(f.payload) != 4 {
		return f, 0, errors.New("invalid relay stream: the first frame does not open it")
	}
	return f, time.Duration(binary.BigEndian.Uint32(f.payload)) * time.Microsecond, nil
}

// awaitOpen is readOpen with a timeout.
func awaitOpen(c *yamux.Stream) (frame, time.Duration, error) {
	_ = c.SetReadDeadline(time.Now().Add(openTimeout)) // cannot fail
	defer func() { _ = c.SetReadDeadline(time.Time{}) }()
	return readOpen(c)
}

// splice connects a client's stream to its destination, and returns when both directions have ended.
func (n *Node) splice(from *session, in *yamux.Stream) {
	f, _, err := awaitOpen(in)
	if err != nil {
		return
	}

	to := n.client(sessionKey{peer: f.node, channel: controlChannel})
	if !to.healthy() {
		return
	}
	out, err := to.open(openFrame(f.service, from.peer, from.rtt))
	if err != nil {
		return
	}
	defer out.Close()
	if _, err := in.Write(openFrame(f.service, f.node, to.rtt)); err != nil {
		return
	}

	var copies sync.WaitGroup
	copies.Go(func() { copyStream(in, out) })
	copies.Go(func() { copyStream(out, in) })
	copies.Wait()
}

// copyStream copies src to dst, and then closes dst for writing.
func copyStream(dst, src *yamux.Stream) {
	_, _ = io.Copy(dst, src) // the endpoints see a failure as the end of the stream
	dst.Close()
}

// acceptStream passes a stream from a relay to the acceptor of its service.
func (n *Node) acceptStream(s *session, c *yamux.Stream) {
	if s.mux.NumStreams() > maxStreamsPerRelay {
		c.Close()
		return
	}
	f, rtt, err := awaitOpen(c)
	if err != nil || f.service >= numServices {
		c.Close()
		return
	}

	acceptor := n.acceptors[f.service].Load()
	if acceptor == nil {
		c.Close()
		return
	}
	(*acceptor)(n.newStream(c, f.node, s.rtt+rtt))
}

// stream is a relayed connection. Its addresses are the nodes' placeholder addresses.
type stream struct {
	*yamux.Stream
	local, remote rawID
	rtt           time.Duration
	closed        atomic.Bool
}

func (n *Node) newStream(c *yamux.Stream, peer rawID, rtt time.Duration) net.Conn {
	return &stream{Stream: c, local: n.self, remote: peer, rtt: rtt}
}

func (s *stream) LocalAddr() net.Addr  { return addrOf(s.local) }
func (s *stream) RemoteAddr() net.Addr { return addrOf(s.remote) }

func addrOf(node rawID) net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(overlay.RelayedAddr(node.id()), 0))
}

// RoundTrip returns the round-trip time over both hops. See tcpconn.RoundTrip.
func (s *stream) RoundTrip() time.Duration { return s.rtt }

// Read reads from the stream, and returns the errors that a TCP connection would.
func (s *stream) Read(b []byte) (int, error) {
	if s.closed.Load() {
		return 0, net.ErrClosed
	}
	n, err := s.Stream.Read(b)
	switch {
	case err != nil && s.closed.Load():
		err = net.ErrClosed
	case errors.Is(err, yamux.ErrTimeout):
		err = os.ErrDeadlineExceeded // crypto/tls treats any other timeout as fatal
	}
	return n, err
}

// Close closes both directions and interrupts Read. A yamux stream closes only for writing.
func (s *stream) Close() error {
	s.closed.Store(true)
	_ = s.SetDeadline(time.Now()) // cannot fail
	return s.Stream.Close()
}
