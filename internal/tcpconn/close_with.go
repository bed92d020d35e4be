package tcpconn

import (
	"context"
	"net"
)

// CloseWith returns conn, which is also closed once ctx is done.
func CloseWith(ctx context.Context, conn net.Conn) net.Conn {
	return &boundConn{Conn: conn, unbind: context.AfterFunc(ctx, func() { conn.Close() })}
}

type boundConn struct {
	net.Conn
	unbind func() bool
}

// NetConn returns the underlying connection.
func (c *boundConn) NetConn() net.Conn { return c.Conn }

func (c *boundConn) Close() error {
	c.unbind()
	return c.Conn.Close()
}
