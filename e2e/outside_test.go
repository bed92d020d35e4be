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

// site is a three-node cluster and an external client host, from which the test process connects.
type site struct {
	world
	client *lab.Host
}

// startSite starts a site with the heddle binary in the directory bin, or with this build if bin is
// empty.
func startSite(t *testing.T, bin string) site {
	t.Helper()
	w := start(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1, Lab: lab.Config{IPv6: true, Bin: bin}})
	return site{w, w.Host(4)}
}

func (s site) nodes() []*lab.Host { return s.Hosts()[:3] }

func (s site) step(name string, f func(site)) {
	s.t.Run(name, func(t *testing.T) { s.t = t; f(s) })
}

func (s site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// netOf returns the path of a workload's network namespace, or the host's if workload is empty.
func netOf(h *lab.Host, workload string) string {
	if workload == "" {
		return h.Path("/proc/1/ns/net")
	}
	return h.Path("/run/netns/" + workload)
}

const download = 1 << 20 // bytes

// backend attaches a workload that serves TCP and UDP on port 80. It replies with its name and the
// client's address, or with a large download if the request is "!".
func (s site) backend(h *lab.Host, name string, flags ...string) {
	s.t.Helper()
	s.ok(h, append([]string{"attach", name}, flags...)...)
	var l net.Listener
	var u net.PacketConn
	s.must(lab.InNetNS(netOf(h, name), func() (err error) {
		if l, err = net.Listen("tcp", ":80"); err == nil {
			u, err = net.ListenPacket("udp", ":80")
		}
		return err
	}))
	s.t.Cleanup(func() { l.Close(); u.Close() })
	answer := func(asked byte, a net.Addr) []byte {
		if asked == '!' {
			return make([]byte, download)
		}
		host, _, _ := net.SplitHostPort(a.String())
		return []byte(name + " " + host)
	}
	go func() {
		b := make([]byte, 1)
		for _, from, err := u.ReadFrom(b); err == nil; _, from, err = u.ReadFrom(b) {
			_, _ = u.WriteTo(answer(b[0], from), from)
		}
	}()
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				b := make([]byte, 1)
				for _, err := c.Read(b); err == nil; _, err = c.Read(b) {
					_, _ = c.Write(answer(b[0], c.RemoteAddr()))
				}
			}()
		}
	}()
}

// siteCall describes a connection to open.
type siteCall struct {
	ns, proto string
	from, to  netip.AddrPort // from is optional, and several connections may share it
}

// call returns a connection from the external client.
func (s site) call(proto string, to netip.Addr, port uint16) siteCall {
	return siteCall{ns: netOf(s.client, ""), proto: proto, to: netip.AddrPortFrom(to, port)}
}

// calls returns TCP and UDP connections to a port on each node, over IPv4 and IPv6.
func (s site) calls(port uint16, to ...*lab.Host) (all []siteCall) {
	for _, h := range to {
		for _, proto := range []string{"tcp", "udp"} {
			all = append(all, s.call(proto, h.Addr(), port), s.call(proto, h.Addr6(), port))
		}
	}
	return all
}

func (c siteCall) String() string { return c.proto + " to " + c.to.String() }

func (c siteCall) dial() (conn net.Conn, err error) {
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

// ask opens a new connection and returns the backend that replied and the source IP that it saw.
func (c siteCall) ask() (by, seen string, err error) {
	conn, err := c.dial()
	if err != nil {
		return "", "", err
	}
	defer conn.Close()
	return askOver(conn)
}

func askOver(c net.Conn) (by, seen string, err error) {
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := c.Write([]byte("?")); err != nil {
		return "", "", err
	}
	b := make([]byte, 100)
	n, err := c.Read(b)
	by, seen, _ = strings.Cut(string(b[:n]), " ")
	return by, seen, err
}

// sees waits until the backend of each connection sees the client's source IP or, if client is
// false, another address.
func (s site) sees(client bool, calls ...siteCall) {
	s.t.Helper()
	for _, c := range calls {
		s.must(eventually(s.t.Context(), testenv.Timeout, func(context.Context) error {
			_, seen, err := c.ask()
			if err == nil && client != (seen == s.client.Addr().String() || seen == s.client.Addr6().String()) {
				err = fmt.Errorf("%s: the backend sees source IP %s", c, seen)
			}
			return err
		}))
	}
}

// standing opens connections. The returned function fails the test unless they all still work.
func (s site) standing(calls ...siteCall) func(when string) {
	s.t.Helper()
	var all []net.Conn
	for _, c := range calls {
		conn, err := c.dial()
		s.must(err)
		s.t.Cleanup(func() { conn.Close() })
		all = append(all, conn)
	}
	check := func(when string) {
		s.t.Helper()
		for i, conn := range all {
			if _, _, err := askOver(conn); err != nil {
				s.t.Fatalf("%s, %s: %v", when, calls[i], err)
			}
		}
	}
	check("after connecting")
	return check
}

// inNetworks runs a shell command in the namespace of each of a host's networks.
func (s site) inNetworks(h *lab.Host, line string) {
	s.t.Helper()
	s.sh(h, "for n in /run/netns/heddle-????????????; do nsenter --net=$n sh -ec '"+line+"' || exit; done")
}
