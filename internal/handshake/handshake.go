// Package handshake admits incoming TLS handshakes a few at a time.
//
// Go has no goroutine priorities. When hundreds of nodes connect at once to a daemon that is short
// of CPU time, their handshakes and the requests that follow fill its run queue, and Raft messages
// and probes wait behind them until they time out. A Queue starts the next handshake only when an
// earlier one has had its turn on the CPU, which keeps the run queue short.
package handshake

import (
	"context"
	"crypto/tls"
	"net"
	"runtime"
	"slices"
	"sync/atomic"
)

// Queue is a TLS server configuration with a limit on the handshakes that are being computed.
type Queue struct {
	config *tls.Config
	slots  chan struct{}
}

// NewQueue returns a queue for a server. Clients that offer one of the urgent ALPN protocols do not
// wait.
func NewQueue(config *tls.Config, urgent ...string) *Queue {
	q := &Queue{
		config: config.Clone(),
		slots:  make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)),
	}

	isUrgent := func(protocol string) bool { return slices.Contains(urgent, protocol) }
	q.config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !slices.ContainsFunc(hello.SupportedProtos, isUrgent) {
			if err := hello.Conn.(*conn).acquire(hello.Context()); err != nil {
				return nil, err
			}
		}
		if config.GetConfigForClient == nil {
			return nil, nil
		}
		return config.GetConfigForClient(hello)
	}
	return q
}

// Accept runs the server's side of a handshake. It waits in the queue after it has read the
// ClientHello, and frees its slot before its next I/O, so a slow client delays no one.
func (q *Queue) Accept(ctx context.Context, c net.Conn) (*tls.Conn, error) {
	queued := &conn{Conn: c, slots: q.slots}
	defer queued.release()
	server := tls.Server(queued, q.config)
	return server, server.HandshakeContext(ctx)
}

// conn is a connection that may hold one of the queue's slots, until its next I/O.
type conn struct {
	net.Conn
	slots     chan struct{}
	holdsSlot atomic.Bool
}

// NetConn returns the underlying connection.
func (c *conn) NetConn() net.Conn { return c.Conn }

// acquire waits for a free slot.
func (c *conn) acquire(ctx context.Context) error {
	select {
	case c.slots <- struct{}{}:
		c.holdsSlot.Store(true)
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// release frees the connection's slot, if it holds one.
func (c *conn) release() {
	if c.holdsSlot.CompareAndSwap(true, false) {
		<-c.slots
	}
}

func (c *conn) Read(b []byte) (int, error) {
	c.release()
	return c.Conn.Read(b)
}

func (c *conn) Write(b []byte) (int, error) {
	c.release()
	return c.Conn.Write(b)
}
