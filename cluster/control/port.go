// Package control implements a node's control port: a single TCP port that authenticates TLS
// connections and dispatches them by ALPN protocol.
package control

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/handshake"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

const (
	// DefaultPort is the default TCP port.
	DefaultPort = 5377

	handshakeTimeout = 5 * time.Second

	// Limits on concurrent unauthenticated connections: handshakes and joins.
	maxPerSource       = 64
	maxUnauthenticated = 1024
)

// Port is the control port. Its protocols can change at run time, as the node's role does.
type Port struct {
	tcp *net.TCPListener
	tls *handshake.Queue
	log *slog.Logger

	mu              sync.Mutex
	serving         map[string]*listener
	unauthenticated map[netip.Addr]int
	total           int
	closed          bool
	conns           sync.WaitGroup
}

// Listen opens the port. Nothing is accepted until Run.
func Listen(addr netip.AddrPort, c *pki.Credentials, log *slog.Logger) (*Port, error) {
	tcp, err := tcpconn.Listen(addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, overlay.Errorf(overlay.InUse,
			"control port %d/tcp is in use by another process; stop it (find it with `ss -ltnp sport = :%d`), or choose another port", addr.Port(),
			addr.Port())
	}
	if err != nil {
		return nil, fmt.Errorf("failed to listen on control port %s: %w", addr, err)
	}
	p := &Port{tcp: tcp, log: log, serving: map[string]*listener{}, unauthenticated: map[netip.Addr]int{}}
	p.tls = handshake.NewQueue(c.Control(p.serves), pki.ALPNRaft)
	return p, nil
}

// Addr returns the address that the port listens on.
func (p *Port) Addr() netip.AddrPort {
	return p.tcp.Addr().(*net.TCPAddr).AddrPort()
}

// Close closes a port on which Run was not called.
func (p *Port) Close() error { return p.tcp.Close() }

// Run accepts connections until ctx is done, then closes the port and all its listeners.
// Connections that a listener has accepted stay open.
func (p *Port) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { p.tcp.Close() })
	defer stop()
	defer p.conns.Wait()
	defer p.shutdown()
	handshakes, cancel := context.WithCancel(ctx)
	defer cancel()
	for {
		conn, err := p.tcp.AcceptTCP()
		switch {
		case ctx.Err() != nil: // not handshakes, which may be canceled only after the port closes
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("failed to accept on control port: %w", err)
		case err != nil: // out of file descriptors, or an aborted connection
			p.log.Warn("failed to accept on control port; retrying", "err", err)
			select {
			case <-ctx.Done():
			case <-time.After(100 * time.Millisecond):
			}
			continue
		}
		src := source(conn)
		if !p.acquire(src) {
			conn.Close()
			continue
		}
		p.conns.Go(func() { p.handshake(handshakes, conn, src) })
	}
}

// Serve authenticates and dispatches a relayed connection as if it had arrived on the port, and takes
// ownership of it. Its remote address must be a *net.TCPAddr.
func (p *Port) Serve(conn net.Conn) {
	src := source(conn)
	if !p.acquire(src) {
		conn.Close()
		return
	}
	p.handshake(context.Background(), conn, src)
}

func source(c net.Conn) netip.Addr {
	return c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
}

// handshake authenticates one connection, outside the accept loop, and dispatches it.
func (p *Port) handshake(ctx context.Context, tcp net.Conn, src netip.Addr) {
	var once sync.Once
	release := func() { once.Do(func() { p.release(src) }) }
	hs, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	conn, err := p.tls.Accept(hs, tcp)
	if err != nil {
		journal.Refused(p.log, src, err)
		tcp.Close()
		release()
		return
	}
	alpn := conn.ConnectionState().NegotiatedProtocol
	out := &Conn{Conn: conn, closed: release}
	if alpn != pki.ALPNJoin { // a join is counted until it is closed
		release()
	}
	if l := p.listener(alpn); l == nil || !l.deliver(out) {
		out.Close()
	}
}

func (p *Port) acquire(src netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.total >= maxUnauthenticated || p.unauthenticated[src] >= maxPerSource {
		return false
	}
	p.total++
	p.unauthenticated[src]++
	return true
}

func (p *Port) release(src netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.total--
	if p.unauthenticated[src]--; p.unauthenticated[src] == 0 {
		delete(p.unauthenticated, src)
	}
}

func (p *Port) serves(alpn string) bool { return p.listener(alpn) != nil }

func (p *Port) listener(alpn string) *listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.serving[alpn]
}

// Listener returns a listener for one protocol, replacing any previous one. After it is closed, the
// protocol is refused.
func (p *Port) Listener(alpn string) net.Listener {
	l := &listener{port: p, alpn: alpn, conns: make(chan *Conn), done: make(chan struct{})}
	p.mu.Lock()
	old := p.serving[alpn]
	p.serving[alpn] = l
	closed := p.closed
	p.mu.Unlock()
	if old != nil {
		old.Close()
	}
	if closed {
		l.Close()
	}
	return l
}

func (p *Port) shutdown() {
	p.tcp.Close()
	p.mu.Lock()
	p.closed = true
	var all []*listener
	for _, l := range p.serving {
		all = append(all, l)
	}
	p.mu.Unlock()
	for _, l := range all {
		l.Close()
	}
}

// listener receives the connections of one protocol.
type listener struct {
	port  *Port
	alpn  string
	conns chan *Conn
	done  chan struct{}
	once  sync.Once
}

func (l *listener) deliver(c *Conn) bool {
	select {
	case l.conns <- c:
		return true
	case <-l.done:
		return false
	}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.once.Do(func() {
		close(l.done)
		l.port.unregister(l)
	})
	return nil
}

// unregister stops serving a protocol, unless another listener has taken it over.
func (p *Port) unregister(l *listener) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.serving[l.alpn] == l {
		delete(p.serving, l.alpn)
	}
}

func (l *listener) Addr() net.Addr { return l.port.tcp.Addr() }

// Conn is a connection that has completed its handshake. ConnectionState identifies the peer.
type Conn struct {
	*tls.Conn
	closed func()
}

func (c *Conn) Close() error {
	c.closed()
	return c.Conn.Close()
}
