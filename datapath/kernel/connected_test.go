package kernel

import (
	"io"
	"net"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// A connection counts for its own address and namespace until all of its data has been delivered.
func TestConnected(t *testing.T) {
	h := newHost(t)
	ns := h.Workload(t, "web")
	ip(t, ns.Path, "link", "set", "lo", "up")
	for _, a := range []string{"10.0.0.2/32", "10.0.0.3/32", "fd00::2/128", "fd00::3/128"} {
		ip(t, ns.Path, "addr", "add", a, "dev", "lo", "nodad")
	}
	ipv4, ipv6 := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("fd00::2")
	connected := func(want bool, when string, ns datapath.NS, ips ...netip.Addr) {
		t.Helper()
		if got, err := h.Connected(ns, ips); got != want || err != nil {
			t.Errorf("%s: connected %v, %v; want %v", when, got, err, want)
		}
	}
	becomes := func(want bool, when string, ips ...netip.Addr) {
		t.Helper()
		holdsSoon(func() bool { got, err := h.Connected(ns, ips); return got == want || err != nil })
		connected(want, when, ns, ips...)
	}
	for _, tc := range []struct {
		name         string
		listen, from string
		at, other    netip.Addr
	}{
		{"IPv4", "10.0.0.2:80", "10.0.0.3:0", ipv4, ipv6},
		{"IPv4 on an IPv6 socket", "[::]:81", "10.0.0.3:0", ipv4, ipv6},
		{"IPv6", "[fd00::2]:82", "[fd00::3]:0", ipv6, ipv4},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var l net.Listener
			var near, server net.Conn
			mustInNetns(t, ns.Path, func() (err error) { l, err = net.Listen("tcp", tc.listen); return err })
			defer l.Close()
			connected(false, "only a listener", ns, ipv4, ipv6)
			to := netip.AddrPortFrom(tc.at, uint16(l.Addr().(*net.TCPAddr).Port)).String()
			mustInNetns(t, ns.Path, func() (err error) {
				d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(tc.from))}
				near, err = d.Dial("tcp", to)
				return err
			})
			defer near.Close()
			connected(true, "not yet accepted", ns, ipv4, ipv6)
			server, err := l.Accept()
			must(t, err)
			defer server.Close()
			connected(true, "established", ns, tc.at)
			connected(false, "another address", ns, tc.other)
			connected(false, "no address", ns)
			connected(false, "another namespace", datapath.NS{}, tc.at)
			must(t, near.Close())
			connected(true, "the client has closed its side", ns, tc.at)
			_, err = io.ReadAll(server)
			must(t, err)
			must(t, server.Close())
			becomes(false, "closed", ipv4, ipv6)
		})
	}
	t.Run("UDP datagram", func(t *testing.T) {
		var at, from net.PacketConn
		mustInNetns(t, ns.Path, func() (err error) { at, err = net.ListenPacket("udp", ":53"); return err })
		defer at.Close()
		mustInNetns(t, ns.Path, func() (err error) { from, err = net.ListenPacket("udp", "10.0.0.3:0"); return err })
		defer from.Close()
		connected(false, "none sent", ns, ipv4)
		_, err := from.WriteTo([]byte("?"), net.UDPAddrFromAddrPort(netip.AddrPortFrom(ipv4, 53)))
		must(t, err)
		becomes(true, "queued", ipv4)
		_, _, err = at.ReadFrom(make([]byte, 10))
		must(t, err)
		connected(false, "read", ns, ipv4)
	})
	h.EndWorkload(t, ns)
	if _, err := h.Connected(ns, []netip.Addr{ipv4}); datapath.FaultOf(err) != datapath.NoNamespace {
		t.Errorf("unexpected result for a deleted namespace: %v", err)
	}
}
