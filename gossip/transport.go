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

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// Protocols on the gossip port's TCP side, told apart by ALPN.
const (
	alpnGossip = "heddle-gossip/1" // memberlist's streams
	alpnSync   = "heddle-sync/1"   // exchanges of digests and records
)

const (
	// until the first byte of a connection, which its client sends at once
	silentTime    = 2 * time.Second
	handshakeTime = 5 * time.Second
	maxHandshakes = 512 // connections that have not said who they are yet
	maxFromSource = 32  // of them from one address, or from one /64 of IPv6
	maxPacket     = 65536

	// memberlist takes 20 MB into memory on each stream. A node is some 130 bytes of it.
	maxMembership  = 2 << 20 // bytes that it reads from one stream
	maxMemberships = 64      // of its streams at the same time
	maxOfMember    = 4       // of them from one node

	// until then an answer is waited for, before another try begins
	connectEvery = 250 * time.Millisecond
	maxConnects  = 4
)

// wire is what a node speaks over: memberlist's packets and streams, and streams for exchanges.
// Tests have one in memory, so that they can run in virtual time.
type wire interface {
	memberlist.Transport
	// Advertised is the address that others reach this node at.
	Advertised() netip.AddrPort
	// Dial opens a stream to a node, and to nobody who can't prove to be that node.
	Dial(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error)
	// Exchanges are the streams that others open.
	Exchanges() <-chan stream
}

// stream is a connection whose other side has proven who it is.
type stream struct {
	net.Conn
	peer overlay.NodeID
}

// transport carries memberlist's packets over UDP and its streams, and the exchanges, over
// TLS on the same port. It implements wire.
type transport struct {
	udp       *net.UDPConn
	tcp       *net.TCPListener
	advertise netip.AddrPort
	server    *tls.Config
	client    func(overlay.NodeID, ...string) *tls.Config
	peer      func(tls.ConnectionState) (overlay.NodeID, error)
	log       *slog.Logger
	packets   chan *memberlist.Packet
	streams   chan net.Conn
	syncs     chan stream
	strangers *gate[netip.Prefix]   // who have not said who they are yet
	members   *gate[overlay.NodeID] // whose streams memberlist has
	refusals  seldom
	closed    chan struct{}
	once      sync.Once
	running   sync.WaitGroup
}

// listen opens both halves of the port.
func listen(c Config) (*transport, error) {
	bind, advertise := c.Bind, c.Advertise
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(bind))
	if err != nil {
		return nil, portError("tcp", bind, err)
	}
	bind = netip.AddrPortFrom(bind.Addr(), uint16(tcp.Addr().(*net.TCPAddr).Port))
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(bind))
	if err != nil {
		tcp.Close()
		return nil, portError("udp", bind, err)
	}
	// the kernel caps it; the default works too, with more loss in bursts
	_ = udp.SetReadBuffer(2 << 20)
	if advertise.Port() == 0 {
		advertise = netip.AddrPortFrom(advertise.Addr(), bind.Port())
	}
	t := &transport{
		udp: udp, tcp: tcp, advertise: advertise, server: c.Server(alpnGossip, alpnSync),
		client: c.Client, peer: c.Peer, log: c.Log,
		packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn),
		syncs:     make(chan stream),
		strangers: newGate[netip.Prefix](maxHandshakes, maxFromSource),
		members:   newGate[overlay.NodeID](maxMemberships, maxOfMember),
		closed:    make(chan struct{}),
	}
	t.running.Go(t.readPackets)
	t.running.Go(t.accept)
	return t, nil
}

func portError(proto string, a netip.AddrPort, err error) error {
	return overlay.Errorf(overlay.InUse,
		"listen on gossip port %d/%s: %w; stop what holds it (`ss -lpn sport = :%d` names it), or set gossip-port", a.Port(), proto, err, a.Port())
}

func (t *transport) readPackets() {
	buf := make([]byte, maxPacket)
	for {
		n, from, err := t.udp.ReadFromUDP(buf)
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			continue // an ICMP error of an earlier send
		}
		if n == 0 {
			continue
		}
		p := &memberlist.Packet{
			Buf: append([]byte(nil), buf[:n]...), From: from, Timestamp: time.Now(),
		}
		select {
		case t.packets <- p:
		case <-t.closed:
			return
		default: // memberlist is behind: a packet may be lost, a blocked socket loses more
		}
	}
}

// accept does the handshakes beside each other, so that a silent client delays nobody.
func (t *transport) accept() {
	for {
		c, err := t.tcp.AcceptTCP()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			t.log.Warn("accept on the gossip port", "err", err)
			continue
		}
		from := source(c.RemoteAddr())
		if t.strangers.enter(from) == nil {
			c.Close()
			if t.refusals.now(from.String()) {
				t.log.Warn(
					"refuse connections to the gossip port: too many that don't say who they are",
					"from", from, "most", maxFromSource, "most-of-all", maxHandshakes,
				)
			}
			continue
		}
		t.running.Go(func() {
			defer t.strangers.leave(from)
			t.handshake(&opening{Conn: c})
		})
	}
}

// source is what connections are counted by: one host of IPv6 may have all addresses of a /64.
func source(a net.Addr) netip.Prefix {
	ip := a.(*net.TCPAddr).AddrPort().Addr().Unmap()
	bits := 64
	if ip.Is4() {
		bits = 32
	}
	p, _ := ip.WithZone("").Prefix(bits)
	return p
}

// opening is a connection whose first byte is due. The deadline for it goes when it has come.
type opening struct {
	net.Conn
	spoke bool
}

func (o *opening) Read(b []byte) (int, error) {
	n, err := o.Conn.Read(b)
	if n > 0 && !o.spoke {
		o.spoke = true
		_ = o.SetReadDeadline(time.Time{})
	}
	return n, err
}

func (t *transport) handshake(c net.Conn) {
	tc := tls.Server(c, t.server)
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTime)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	_ = c.SetReadDeadline(time.Now().Add(silentTime))
	go func() {
		select {
		case <-t.closed:
			cancel()
		case <-ctx.Done():
		}
	}()
	if err := tc.HandshakeContext(ctx); err != nil {
		journal.Refused(t.log, source(c.RemoteAddr()).Addr(), err)
		c.Close()
		return
	}
	peer, err := t.peer(tc.ConnectionState())
	if err != nil || !t.pass(ctx, stream{tc, peer}, tc.ConnectionState().NegotiatedProtocol) {
		c.Close()
	}
}

// pass hands a stream to who serves its protocol.
func (t *transport) pass(ctx context.Context, s stream, alpn string) (taken bool) {
	switch alpn {
	case alpnGossip:
		if t.members.enter(s.peer) == nil {
			return false
		}
		m := &memberStream{
			stream: s, left: maxMembership, end: sync.OnceFunc(func() { t.members.leave(s.peer) }),
		}
		select {
		case t.streams <- m:
			return true
		case <-ctx.Done():
			m.end()
		}
	case alpnSync:
		select {
		case t.syncs <- s:
			return true
		case <-ctx.Done():
		}
	}
	return false
}

// memberStream is one that memberlist reads, and closes.
type memberStream struct {
	stream
	left int // bytes that it may still read
	end  func()
}

func (m *memberStream) Read(b []byte) (int, error) {
	if m.left == 0 {
		return 0, overlay.Errorf(overlay.Invalid, "node %s sends more than the %d bytes that a list of members may have", m.peer.Short(), maxMembership)
	}
	n, err := m.stream.Read(b[:min(len(b), m.left)])
	m.left -= n
	return n, err
}

func (m *memberStream) Close() error {
	m.end()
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
		return time.Time{}, fmt.Errorf("gossip to %q: %w", addr, err)
	}
	_, err = t.udp.WriteToUDPAddrPort(b, to)
	return time.Now(), err
}

// PacketCh implements memberlist.Transport.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// DialTimeout implements memberlist.Transport.
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return t.dial(ctx, addr, "", alpnGossip)
}

// Dial implements wire.
func (t *transport) Dial(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error) {
	return t.dial(ctx, addr, node, alpnSync)
}

// dial opens a TLS stream to a node, or to any node of the cluster with "".
func (t *transport) dial(
	ctx context.Context, addr string, node overlay.NodeID, alpn string,
) (net.Conn, error) {
	raw, err := connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	c := tls.Client(raw, t.client(node, alpn))
	if err := c.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}
	return c, nil
}

// connect opens a TCP connection. What is lost on the way the kernel sends again after one second,
// then two: a new try begins sooner, beside those that wait, and the first to be answered is it.
func connect(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // of those that wait
	type answer struct {
		c   net.Conn
		err error
	}
	answers, waits := make(chan answer), 0
	try := func() {
		waits++
		go func() { // ends with ctx at the latest
			var d net.Dialer
			c, err := d.DialContext(ctx, "tcp", addr)
			select {
			case answers <- answer{c, err}:
			case <-ctx.Done():
				if c != nil {
					c.Close()
				}
			}
		}()
	}
	again := time.NewTicker(connectEvery)
	defer again.Stop()
	for try(); ; {
		select {
		case a := <-answers:
			if waits--; a.err == nil || waits == 0 {
				return a.c, a.err
			}
		case <-again.C:
			if waits < maxConnects {
				try()
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Advertised implements wire.
func (t *transport) Advertised() netip.AddrPort { return t.advertise }

// Exchanges implements wire.
func (t *transport) Exchanges() <-chan stream { return t.syncs }

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport. It is harmless to repeat.
func (t *transport) Shutdown() error {
	t.once.Do(func() {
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
