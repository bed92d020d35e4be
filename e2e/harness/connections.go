//go:build linux

package harness

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// HeldConn is an open connection, and the backend that serves it.
type HeldConn struct {
	net.Conn
	path    ConnSpec
	backend string
}

// HoldConnections opens connections along a path until each of the backends has one.
func (env Env) HoldConnections(path ConnSpec, backends ...string) (held []HeldConn) {
	env.T.Helper()
	for _, want := range backends {
		env.WaitFor(testenv.Timeout, fmt.Sprintf("%s reaches %s", path, want), func(context.Context) error {
			conn, err := path.Dial()
			if err != nil {
				return err
			}
			got, _, err := RequestOn(conn)
			if got != want {
				conn.Close()
				return fmt.Errorf("reached %q: %v", got, err)
			}
			env.T.Cleanup(func() { conn.Close() })
			held = append(held, HeldConn{conn, path, want})
			return nil
		})
	}
	return held
}

// CheckStillServed checks that each connection is still open, and that its path takes a new one.
func (env Env) CheckStillServed(stage string, held []HeldConn) {
	env.T.Helper()
	for _, c := range held {
		if got, _, err := RequestOn(c); got != c.backend {
			env.T.Errorf("%s: the connection by %s to %s got %q: %v", stage, c.path, c.backend, got, err)
		}
		if _, _, err := c.path.Request(); err != nil {
			env.T.Errorf("%s: a new connection by %s failed: %v", stage, c.path, err)
		}
	}
	if env.T.Failed() {
		env.T.FailNow()
	}
}

// ConnSpec describes a connection to open.
type ConnSpec struct {
	NS, Proto string
	From, To  netip.AddrPort // from is optional, and several connections may share it
}

func (c ConnSpec) String() string { return c.Proto + " to " + c.To.String() }

// Dial opens the connection.
func (c ConnSpec) Dial() (conn net.Conn, err error) {
	d := net.Dialer{Timeout: 2 * time.Second, Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) })
	}}
	if c.From.IsValid() {
		if d.LocalAddr = net.TCPAddrFromAddrPort(c.From); c.Proto == "udp" {
			d.LocalAddr = net.UDPAddrFromAddrPort(c.From)
		}
	}
	err = lab.InNetNS(c.NS, func() (err error) {
		conn, err = d.Dial(c.Proto, c.To.String())
		return err
	})
	return conn, err
}

// Request opens a new connection and returns the backend that replied and the source IP that it
// saw.
func (c ConnSpec) Request() (backend, source string, err error) {
	conn, err := c.Dial()
	if err != nil {
		return "", "", err
	}
	defer conn.Close()
	return RequestOn(conn)
}

// RequestOn asks an echo backend for its name and the source address that it sees.
func RequestOn(c net.Conn) (backend, source string, err error) {
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := c.Write([]byte("?")); err != nil {
		return "", "", err
	}
	b := make([]byte, 100)
	n, err := c.Read(b)
	backend, source, _ = strings.Cut(string(b[:n]), " ")
	return backend, source, err
}
