// Package control implements a node's control port: a single TCP port that authenticates TLS
// connections and dispatches them by ALPN protocol.
package control

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/handshake"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

const (
	// DefaultPort is the default TCP port.
	DefaultPort = 5377

	handshakeTimeout = 5 * time.Second
	acceptRetryDelay = 100 * time.Millisecond

	// Limits on concurrent unauthenticated connections: handshakes and joins.
	maxPerSource       = 64
	maxUnauthenticated = 1024
)

// Port is the control port. Its protocols can change at run time, as the node's role does.
type Port struct {
	tcp        *net.TCPListener
	handshakes *handshake.Queue
	log        *slog.Logger

	handlers sync.WaitGroup // the goroutines that Run has started

	mu                   sync.Mutex
	listeners            map[string]*listener // by ALPN protocol
	unauthenticated      map[netip.Addr]int   // connections by source
	totalUnauthenticated int
	closed               bool
}

// Listen opens the port. Nothing is accepted until Run.
func Listen(addr netip.AddrPort, credentials *pki.Credentials, log *slog.Logger) (*Port, error) {
	tcp, err := tcpconn.Listen(addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, overlay.Errorf(overlay.InUse,
			"control port %d/tcp is in use by another process; stop it (find it with `ss -ltnp sport = :%d`), or choose another port",
			addr.Port(), addr.Port())
	}
	if err != nil {
		return nil, fmt.Errorf("failed to listen on control port %s: %w", addr, err)
	}

	p := &Port{tcp: tcp, log: log, listeners: map[string]*listener{}, unauthenticated: map[netip.Addr]int{}}
	p.handshakes = handshake.NewQueue(credentials.Control(p.serves), pki.ALPNRaft)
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
	defer p.handlers.Wait()
	defer p.shutdown()

	handshakeCtx, cancel := context.WithCancel(ctx)
	defer cancel()

	for {
		conn, err := p.tcp.AcceptTCP()
		if ctx.Err() != nil { // not handshakeCtx, which may be canceled only after the port closes
			if err == nil {
				conn.Close()
			}
			return nil
		}
		if errors.Is(err, net.ErrClosed) {
			return fmt.Errorf("failed to accept on control port: %w", err)
		}
		if err != nil { // out of file descriptors, or an aborted connection
			lasting.Warn(p.log, acceptRetryDelay, "failed to accept on control port; retrying", "err", err)
			select {
			case <-ctx.Done():
			case <-time.After(acceptRetryDelay):
			}
			continue
		}

		src := sourceAddr(conn)
		if !p.acquire(src) {
			conn.Close()
			continue
		}
		p.handlers.Go(func() { p.handshake(handshakeCtx, conn, src) })
	}
}

// Serve authenticates and dispatches a relayed connection as if it had arrived on the port, and takes
// ownership of it. Its remote address must be a *net.TCPAddr.
func (p *Port) Serve(conn net.Conn) {
	src := sourceAddr(conn)
	if !p.acquire(src) {
		conn.Close()
		return
	}
	p.handshake(context.Background(), conn, src)
}

func sourceAddr(c net.Conn) netip.Addr {
	return c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
}

// handshake authenticates one connection, outside the accept loop, and dispatches it.
func (p *Port) handshake(ctx context.Context, tcp net.Conn, src netip.Addr) {
	release := sync.OnceFunc(func() { p.release(src) })

	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	conn, err := p.handshakes.Accept(ctx, tcp)
	if err != nil {
		journal.Refused(p.log, src, err)
		tcp.Close()
		release()
		return
	}

	alpn := conn.ConnectionState().NegotiatedProtocol
	if alpn != pki.ALPNJoin { // a join is counted until it is closed
		release()
	}

	accepted := &Conn{Conn: conn, onClose: release}
	if l := p.listener(alpn); l == nil || !l.deliver(accepted) {
		accepted.Close()
	}
}

// acquire counts an unauthenticated connection. It reports false if a limit has been reached.
func (p *Port) acquire(src netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.totalUnauthenticated >= maxUnauthenticated || p.unauthenticated[src] >= maxPerSource {
		return false
	}
	p.totalUnauthenticated++
	p.unauthenticated[src]++
	return true
}

// release undoes acquire.
func (p *Port) release(src netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.totalUnauthenticated--
	p.unauthenticated[src]--
	if p.unauthenticated[src] == 0 {
		delete(p.unauthenticated, src)
	}
}

func (p *Port) serves(alpn string) bool { return p.listener(alpn) != nil }

func (p *Port) listener(alpn string) *listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listeners[alpn]
}

// Listener returns a listener for one protocol, replacing any previous one. After it is closed, the
// protocol is refused.
func (p *Port) Listener(alpn string) net.Listener {
	l := &listener{port: p, alpn: alpn, conns: make(chan *Conn), done: make(chan struct{})}

	p.mu.Lock()
	old := p.listeners[alpn]
	p.listeners[alpn] = l
	portClosed := p.closed
	p.mu.Unlock()

	if old != nil {
		old.Close()
	}
	if portClosed {
		l.Close()
	}
	return l
}

// shutdown closes the port and all its listeners.
func (p *Port) shutdown() {
	p.tcp.Close()

	p.mu.Lock()
	p.closed = true
	listeners := slices.Collect(maps.Values(p.listeners))
	p.mu.Unlock()

	for _, l := range listeners {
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

// deliver waits until Accept has taken the connection. It reports false if the listener is closed first.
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
	if p.listeners[l.alpn] == l {
		delete(p.listeners, l.alpn)
	}
}

func (l *listener) Addr() net.Addr { return l.port.tcp.Addr() }

// Conn is a connection that has completed its handshake. ConnectionState identifies the peer.
type Conn struct {
	*tls.Conn
	onClose func()
}

// Close closes the connection. A join then no longer counts against the limits.
func (c *Conn) Close() error {
	c.onClose()
	return c.Conn.Close()
}
