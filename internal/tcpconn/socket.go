package tcpconn

import (
	"net"
	"time"
)

// RoundTrip returns the shortest round-trip time that the kernel has measured on a TCP or TLS
// connection, or 0 if it is unknown. Unlike the duration of a request, it does not grow when either
// process is short of CPU. A simulated connection can provide a RoundTrip method.
func RoundTrip(c net.Conn) time.Duration {
	switch c := c.(type) {
	case interface{ RoundTrip() time.Duration }:
		return c.RoundTrip()
	case interface{ NetConn() net.Conn }: // such as tls.Conn
		return RoundTrip(c.NetConn())
	case *net.TCPConn:
		return minRTT(c)
	}
	return 0
}
