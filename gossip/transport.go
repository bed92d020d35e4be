package gossip

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/internal/handshake"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/paths"
)

// ALPN protocols on the TCP side of the gossip port.
const (
	alpnGossip = "heddle-gossip/1" // memberlist's streams
	alpnSync   = "heddle-sync/1"   // exchanges of digests and records
)

const (
	// firstByteTimeout bounds the wait for the first byte, which a client sends immediately.
	firstByteTimeout       = 2 * time.Second
	handshakeTimeout       = 5 * time.Second
	maxHandshakes          = 512 // unauthenticated connections
	maxHandshakesPerSource = 32  // of which per IPv4 address or IPv6 /64
	maxPacket              = 65536

	// memberlist buffers up to 20 MB per stream, but a node takes only about 130 bytes.
	maxMemberlistBytes          = 2 << 20 // bytes that memberlist may read from one stream
	maxMemberlistStreams        = 64      // concurrent memberlist streams
	maxMemberlistStreamsPerPeer = 4       // of which per peer
)

// wire is a node's transport: memberlist's packets and streams, and the streams for exchanges.
// Tests use an in-memory one so that they can run in virtual time.
type wire interface {
	memberlist.Transport
	// WriteUnfragmented is like WriteTo, but the packet is lost if it exceeds the path MTU.
	WriteUnfragmented(b []byte, addr string) (time.Time, error)
	// Advertised returns the address at which peers reach this node.
	Advertised() netip.AddrPort
	// Dial opens a stream to a node. It fails unless the peer authenticates as that node.
	Dial(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error)
	// DialMember is like Dial, for one of memberlist's streams.
	DialMember(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error)
	// Inject passes memberlist a packet that has arrived by other means. It does not block.
	Inject(*memberlist.Packet)
	// Exchanges returns the incoming streams.
	Exchanges() <-chan stream
}

// stream is a connection with an authenticated peer.
type stream struct {
	net.Conn
	peer overlay.NodeID
}

// transport implements wire. It carries memberlist's packets over UDP, and its streams and the
// exchanges over TLS on the same port.
type transport struct {
	udp               *net.UDPConn
	udpOptionMu       sync.RWMutex // held exclusively while a socket option of udp is changed
	tcp               *net.TCPListener
	advertise         netip.AddrPort
	server            *handshake.Queue
	client            func(overlay.NodeID, ...string) *tls.Config
	peer              func(tls.ConnectionState) (overlay.NodeID, error)
	trust             func() overlay.Trust
	paths             *paths.Paths
	log               *slog.Logger
	packets           chan *memberlist.Packet
	memberlistStreams chan net.Conn
	exchanges         chan stream
	handshakes        *connLimiter[netip.Prefix]   // unauthenticated connections
	memberlistLimiter *connLimiter[overlay.NodeID] // open memberlist streams
	refusals          logLimiter
	closed            chan struct{}
	closeOnce         sync.Once
	running           sync.WaitGroup
}

// listen opens the TCP and UDP sockets of the gossip port.
func listen(c Config) (*transport, error) {
	bind, advertise := c.Bind, c.Advertise
	tcp, err := tcpconn.Listen(bind)
	if err != nil {
		return nil, portError("tcp", bind, err)
	}

	bound := tcp.Addr().(*net.TCPAddr)
	bind = netip.AddrPortFrom(bind.Addr(), uint16(bound.Port))
	if bound.IP.Equal(net.IPv4zero) { // on a kernel without IPv6, the listener has fallen back from [::]
		bind = netip.AddrPortFrom(netip.IPv4Unspecified(), bind.Port())
	}
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(bind))
	if err != nil {
		tcp.Close()
		return nil, portError("udp", bind, err)
	}
	// The kernel caps this. The default size works too, but drops more packets in bursts.
	_ = udp.SetReadBuffer(2 << 20)

	if advertise.Port() == 0 {
		advertise = netip.AddrPortFrom(advertise.Addr(), bind.Port())
	}

	t := &transport{
		udp:               udp,
		tcp:               tcp,
		advertise:         advertise,
		server:            handshake.NewQueue(c.Server(alpnGossip, alpnSync)),
		client:            c.Client,
		peer:              c.Peer,
		trust:             c.Trust,
		paths:             c.Paths,
		log:               c.Log,
		packets:           make(chan *memberlist.Packet, 1024),
		memberlistStreams: make(chan net.Conn),
		exchanges:         make(chan stream),
		handshakes:        newConnLimiter[netip.Prefix](maxHandshakes, maxHandshakesPerSource),
		memberlistLimiter: newConnLimiter[overlay.NodeID](maxMemberlistStreams, maxMemberlistStreamsPerPeer),
		closed:            make(chan struct{}),
	}

	t.running.Go(t.readPackets)
	t.running.Go(t.accept)
	return t, nil
}

func portError(proto string, addr netip.AddrPort, err error) error {
	return overlay.Errorf(overlay.InUse,
		"failed to listen on gossip port %d/%s: %w; stop the process that uses it (see `ss -lpn sport = :%d`), or set gossip-port",
		addr.Port(), proto, err, addr.Port())
}

// readPackets passes UDP packets to memberlist until the socket is closed.
func (t *transport) readPackets() {
	buf := make([]byte, maxPacket)
	for {
		n, from, err := t.udp.ReadFromUDP(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // an ICMP error from an earlier send
		}
		if n == 0 {
			continue
		}

		p := &memberlist.Packet{Buf: append([]byte(nil), buf[:n]...), From: from, Timestamp: time.Now()}
		select {
		case t.packets <- p:
		case <-t.closed:
			return
		default: // memberlist is behind; blocking would lose more than this one packet
		}
	}
}

// acceptRetryDelay keeps a daemon that is out of file descriptors from spinning.
const acceptRetryDelay = 100 * time.Millisecond

// accept runs the handshakes concurrently, so that an idle client delays no one else.
func (t *transport) accept() {
	for {
		conn, err := t.tcp.AcceptTCP()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			lasting.Warn(t.log, acceptRetryDelay, "failed to accept a gossip connection", "err", err)
			time.Sleep(acceptRetryDelay)
			continue
		}

		from := sourcePrefix(conn.RemoteAddr())
		if t.handshakes.acquire(from) == nil {
			conn.Close()
			if t.refusals.allow(from.String()) {
				t.log.Warn("rejecting gossip connections: too many pending handshakes",
					"from", from, "limit-per-source", maxHandshakesPerSource, "limit-total", maxHandshakes)
			}
			continue
		}

		t.running.Go(func() {
			defer t.handshakes.release(from)
			t.handshake(&firstByteConn{Conn: conn})
		})
	}
}

// sourcePrefix returns the key by which connections are counted. One IPv6 host may have a whole /64.
func sourcePrefix(addr net.Addr) netip.Prefix {
	ip := addr.(*net.TCPAddr).AddrPort().Addr().Unmap()
	bits := 64
	if ip.Is4() || overlay.IsRelayedAddr(ip) {
		bits = ip.BitLen()
	}
	p, _ := ip.WithZone("").Prefix(bits)
	return p
}

// firstByteConn clears the read deadline of a connection once its first byte arrives.
type firstByteConn struct {
	net.Conn
	received bool
}

// NetConn returns the underlying connection.
func (c *firstByteConn) NetConn() net.Conn { return c.Conn }

func (c *firstByteConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.received {
		c.received = true
		_ = c.SetReadDeadline(time.Time{})
	}
	return n, err
}

// handshake authenticates an incoming connection and passes it on, or closes it.
func (t *transport) handshake(conn net.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	_ = conn.SetReadDeadline(time.Now().Add(firstByteTimeout))

	// Shutdown must not wait for the handshake to time out.
	go func() {
		select {
		case <-t.closed:
			cancel()
		case <-ctx.Done():
		}
	}()

	tlsConn, err := t.server.Accept(ctx, conn)
	if err != nil {
		journal.Refused(t.log, sourcePrefix(conn.RemoteAddr()).Addr(), err)
		conn.Close()
		return
	}

	state := tlsConn.ConnectionState()
	peer, err := t.peer(state)
	if err != nil || !t.dispatch(ctx, stream{Conn: tlsConn, peer: peer}, state.NegotiatedProtocol) {
		conn.Close()
	}
}

// dispatch passes a stream to the consumer of its protocol, and reports whether it was taken.
func (t *transport) dispatch(ctx context.Context, s stream, alpn string) (taken bool) {
	switch alpn {
	case alpnGossip:
		if t.memberlistLimiter.acquire(s.peer) == nil {
			return false
		}
		m := &memberStream{
			stream:      s,
			remaining:   maxMemberlistBytes,
			releaseSlot: sync.OnceFunc(func() { t.memberlistLimiter.release(s.peer) }),
		}

		select {
		case t.memberlistStreams <- m:
			return true
		case <-ctx.Done():
			m.releaseSlot()
		}
	case alpnSync:
		select {
		case t.exchanges <- s:
			return true
		case <-ctx.Done():
		}
	}
	return false
}

// memberStream limits how much memberlist reads from a stream, and frees its slot on Close.
type memberStream struct {
	stream
	remaining   int // bytes that may still be read
	releaseSlot func()
}

func (m *memberStream) Read(b []byte) (int, error) {
	if m.remaining == 0 {
		return 0, overlay.Errorf(overlay.Invalid,
			"node %s sent a member list of more than %d bytes", m.peer.Short(), maxMemberlistBytes)
	}
	n, err := m.stream.Read(b[:min(len(b), m.remaining)])
	m.remaining -= n
	return n, err
}

func (m *memberStream) Close() error {
	m.releaseSlot()
	return m.stream.Close()
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.advertise.Addr().AsSlice(), int(t.advertise.Port()), nil
}

// WriteTo implements memberlist.Transport.
func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return time.Time{}, fmt.Errorf("invalid gossip address %q: %w", addr, err)
	}
	t.udpOptionMu.RLock()
	defer t.udpOptionMu.RUnlock()
	_, err = t.udp.WriteToUDPAddrPort(b, to)
	return time.Now(), err
}

// PacketCh implements memberlist.Transport.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// DialTimeout implements memberlist.Transport.
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return t.DialMember(ctx, addr, "")
}

// DialMember implements wire.
func (t *transport) DialMember(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error) {
	return t.dial(ctx, addr, node, alpnGossip)
}

// Dial implements wire.
func (t *transport) Dial(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error) {
	return t.dial(ctx, addr, node, alpnSync)
}

// dial opens a TLS stream to a node, or to any node of the cluster if node is empty.
func (t *transport) dial(
	ctx context.Context, addr string, node overlay.NodeID, alpn string,
) (net.Conn, error) {
	raw, err := t.connect(ctx, addr, node)
	if err != nil {
		return nil, err
	}

	conn := tls.Client(raw, t.client(node, alpn))
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}
	return conn, nil
}

// connect opens a TCP connection, or takes a detour to a placeholder address. A failure of the latter does
// not show that there is no path, because a daemon that restarts loses its relay sessions too.
func (t *transport) connect(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error) {
	if isRelayed(addr) {
		return t.dialDetour(ctx, addr, node)
	}
	conn, err := tcpconn.Connect(ctx, addr)
	if err != nil {
		return nil, paths.ClassifyConnect(err)
	}
	return conn, nil
}

// Advertised implements wire.
func (t *transport) Advertised() netip.AddrPort { return t.advertise }

// Exchanges implements wire.
func (t *transport) Exchanges() <-chan stream { return t.exchanges }

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.memberlistStreams }

// Shutdown implements memberlist.Transport. It is harmless to repeat.
func (t *transport) Shutdown() error {
	t.closeOnce.Do(func() {
		close(t.closed)
		t.tcp.Close()
		t.udp.Close()
	})
	t.running.Wait()
	return nil
}

func hostPort(a netip.AddrPort) string {
	return net.JoinHostPort(a.Addr().String(), strconv.Itoa(int(a.Port())))
}
