package tcpconn

import (
	"context"
	"net"
	"net/netip"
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

// Listen opens a listener whose connections use small segments in both directions, so that they do
// not hang on a path that drops large packets without an ICMP error.
func Listen(addr netip.AddrPort) (*net.TCPListener, error) {
	config := net.ListenConfig{Control: limitSegments}
	config.SetMultipathTCP(false) // most kernels cannot limit its segment size
	l, err := config.Listen(context.Background(), "tcp", net.TCPAddrFromAddrPort(addr).String())
	if err != nil {
		return nil, err
	}
	return l.(*net.TCPListener), nil
}
