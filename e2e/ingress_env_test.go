//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// ingressEnv is a three-node cluster and an external client host, from which the test process
// connects.
type ingressEnv struct {
	testEnv
	client *lab.Host
}

// startIngressCluster starts an ingressEnv with the heddle binary in the directory bin, or with
// this build if bin is empty.
func startIngressCluster(t *testing.T, bin string) ingressEnv {
	t.Helper()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1, Lab: lab.Config{IPv6: true, Bin: bin}})
	return ingressEnv{env, env.Host(4)}
}

func (env ingressEnv) nodes() []*lab.Host { return env.Hosts()[:3] }

func (env ingressEnv) step(name string, f func(ingressEnv)) {
	env.t.Run(name, func(t *testing.T) { env.t = t; f(env) })
}

// netnsPath returns the path of a workload's network namespace, or the host's if workload is empty.
func netnsPath(h *lab.Host, workload string) string {
	if workload == "" {
		return h.Path("/proc/1/ns/net")
	}
	return h.Path("/run/netns/" + workload)
}

const downloadSize = 1 << 20 // bytes

// startEchoBackend attaches a workload that serves TCP and UDP on port 80. It replies with its name
// and the client's address, or with a large download if the request is "!".
func (env ingressEnv) startEchoBackend(h *lab.Host, name string, flags ...string) {
	env.t.Helper()
	env.heddle(h, append([]string{"attach", name}, flags...)...)
	var l net.Listener
	var u net.PacketConn
	env.must(lab.InNetNS(netnsPath(h, name), func() (err error) {
		if l, err = net.Listen("tcp", ":80"); err == nil {
			u, err = net.ListenPacket("udp", ":80")
		}
		return err
	}))
	env.t.Cleanup(func() { l.Close(); u.Close() })
	reply := func(request byte, a net.Addr) []byte {
		if request == '!' {
			return make([]byte, downloadSize)
		}
		host, _, _ := net.SplitHostPort(a.String())
		return []byte(name + " " + host)
	}
	go func() {
		b := make([]byte, 1)
		for _, from, err := u.ReadFrom(b); err == nil; _, from, err = u.ReadFrom(b) {
			_, _ = u.WriteTo(reply(b[0], from), from)
		}
	}()
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				b := make([]byte, 1)
				for _, err := c.Read(b); err == nil; _, err = c.Read(b) {
					_, _ = c.Write(reply(b[0], c.RemoteAddr()))
				}
			}()
		}
	}()
}

// connSpec describes a connection to open.
type connSpec struct {
	ns, proto string
	from, to  netip.AddrPort // from is optional, and several connections may share it
}

// clientConn returns a connection from the external client.
func (env ingressEnv) clientConn(proto string, to netip.Addr, port uint16) connSpec {
	return connSpec{ns: netnsPath(env.client, ""), proto: proto, to: netip.AddrPortFrom(to, port)}
}

// clientConns returns TCP and UDP connections to a port on each node, over IPv4 and IPv6.
func (env ingressEnv) clientConns(port uint16, to ...*lab.Host) (all []connSpec) {
	for _, h := range to {
		for _, proto := range []string{"tcp", "udp"} {
			all = append(all, env.clientConn(proto, h.Addr(), port), env.clientConn(proto, h.Addr6(), port))
		}
	}
	return all
}

func (c connSpec) String() string { return c.proto + " to " + c.to.String() }

func (c connSpec) dial() (conn net.Conn, err error) {
	d := net.Dialer{Timeout: 2 * time.Second, Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) })
	}}
	if c.from.IsValid() {
		if d.LocalAddr = net.TCPAddrFromAddrPort(c.from); c.proto == "udp" {
			d.LocalAddr = net.UDPAddrFromAddrPort(c.from)
		}
	}
	err = lab.InNetNS(c.ns, func() (err error) {
		conn, err = d.Dial(c.proto, c.to.String())
		return err
	})
	return conn, err
}

// request opens a new connection and returns the backend that replied and the source IP that it
// saw.
func (c connSpec) request() (backend, source string, err error) {
	conn, err := c.dial()
	if err != nil {
		return "", "", err
	}
	defer conn.Close()
	return requestOn(conn)
}

func requestOn(c net.Conn) (backend, source string, err error) {
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := c.Write([]byte("?")); err != nil {
		return "", "", err
	}
	b := make([]byte, 100)
	n, err := c.Read(b)
	backend, source, _ = strings.Cut(string(b[:n]), " ")
	return backend, source, err
}

// awaitSourceIP waits until the backend of each connection sees the client's source IP or, if
// client is false, another address.
func (env ingressEnv) awaitSourceIP(client bool, calls ...connSpec) {
	env.t.Helper()
	for _, c := range calls {
		env.must(eventually(env.t.Context(), testenv.Timeout, func(context.Context) error {
			_, source, err := c.request()
			if err == nil && client != (source == env.client.Addr().String() || source == env.client.Addr6().String()) {
				err = fmt.Errorf("%s: the backend sees source IP %s", c, source)
			}
			return err
		}))
	}
}

// establish opens connections. The returned function fails the test unless they all still work.
func (env ingressEnv) establish(calls ...connSpec) func(when string) {
	env.t.Helper()
	var all []net.Conn
	for _, c := range calls {
		conn, err := c.dial()
		env.must(err)
		env.t.Cleanup(func() { conn.Close() })
		all = append(all, conn)
	}
	check := func(when string) {
		env.t.Helper()
		for i, conn := range all {
			if _, _, err := requestOn(conn); err != nil {
				env.t.Fatalf("%s, %s: %v", when, calls[i], err)
			}
		}
	}
	check("after connecting")
	return check
}

// runInAllNetworks runs a shell command in the namespace of each of a host's networks.
func (env ingressEnv) runInAllNetworks(h *lab.Host, line string) {
	env.t.Helper()
	env.sh(h, "for n in /run/netns/heddle-????????????; do nsenter --net=$n sh -ec '"+line+"' || exit; done")
}
