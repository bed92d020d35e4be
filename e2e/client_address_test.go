//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A backend on n1 sees the client's source IP, whichever node the client connects to.
func TestClientAddress(t *testing.T) {
	t.Parallel()
	s := startSite(t, "")
	m := s.Host(1)
	for _, h := range s.nodes() {
		// The host's fwmark rules must not match heddle's marks.
		s.sh(h, "sysctl -qw net.ipv4.conf.all.rp_filter=1 && ip rule add not fwmark 0/0xffff blackhole")
	}
	s.ok(m, "network", "create", "net", "--ipv6")
	s.ok(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8080:80/udp", "--publish", "8081:81/udp")
	s.backend(m, "web", "--network", "net", "--service", "shop")
	s.sees(true, s.calls(8080, s.nodes()...)...)

	s.step("one client port through all nodes", site.onePortThroughAll)
	s.step("errors", site.icmpErrorsReachClient)
	s.step("path MTU behind a NAT gateway", site.smallPathBehindNAT)
	s.step("source guard", site.workloadCannotSpoofClient)
	s.step("restarts", site.connectionsSurviveRestarts)
	s.step("repair", func(s site) {
		for _, harm := range []string{
			"nft delete table inet heddle-callers", "ip route flush table 100002; ip -6 route flush table 100003",
			"ip rule del pref 101", "ip -6 rule del pref 101",
			"sysctl -qw net.ipv4.conf.br0.rp_filter=1 net.ipv4.conf.all.rp_filter=1",
		} {
			s.t.Log(harm)
			s.inNetworks(m, harm)
			s.sees(true, s.calls(8080, s.Workers()...)...)
		}
	})
	s.step("65,000 flows of one client", site.manyFlowsOfOneClient)
	s.step("encrypted", func(s site) {
		s.ok(m, "network", "create", "sealed", "--ipv6", "--encrypted")
		s.ok(m, "service", "create", "vault", "--network", "sealed", "--publish", "8443:80", "--publish", "8443:80/udp")
		s.backend(m, "safe", "--network", "sealed", "--service", "vault")
		s.sees(true, s.calls(8443, s.nodes()...)...)
	})
	s.step("a node is removed", site.ingressNodeIsRemoved)
}

func (s site) onePortThroughAll() {
	calls := s.calls(8080, s.nodes()...)
	for i, c := range calls {
		if calls[i].from = netip.AddrPortFrom(s.client.Addr(), 20000); c.to.Addr().Is6() {
			calls[i].from = netip.AddrPortFrom(s.client.Addr6(), 20000)
		}
	}
	s.standing(calls...)("with all connections established")
}

func (s site) icmpErrorsReachClient() {
	m, a := s.Host(1), s.Host(2)
	for _, at := range []netip.Addr{a.Addr(), a.Addr6()} {
		if _, _, err := s.call("udp", at, 8081).ask(); !errors.Is(err, syscall.ECONNREFUSED) {
			s.t.Errorf("closed backend port: got %v, want ECONNREFUSED", err)
		}
	}
	for _, web := range addrs(s.endpoint(m, "web")) {
		at := map[bool]netip.Addr{true: a.Addr(), false: a.Addr6()}[web.Is4()]
		s.inNetworks(m, "ip route add prohibit "+web.String())
		requests := 1
		if web.Is6() {
			requests = 20 // more than the burst of the per-client ICMPv6 limit, which must be off
		}
		for range requests {
			if _, _, err := s.call("udp", at, 8080).ask(); !errors.Is(err, syscall.EHOSTUNREACH) && !errors.Is(err, syscall.EACCES) {
				s.t.Errorf("backend %s has no route on its node: got %v, want EHOSTUNREACH or EACCES", web, err)
			}
		}
		s.inNetworks(m, "ip route del prohibit "+web.String())
	}
}

func (s site) smallPathBehindNAT() {
	s.sh(s.client, `set -e; ip netns add home; ip link add home type veth peer eth0 netns home
		ip link set home up; ip -n home link set eth0 up
		ip addr add 203.0.113.1/24 dev home; ip addr add 2001:db8:113::1/64 dev home nodad
		ip -n home addr add 203.0.113.2/24 dev eth0; ip -n home addr add 2001:db8:113::2/64 dev eth0 nodad
		ip -n home route add default via 203.0.113.1; ip -n home route add default via 2001:db8:113::1
		ip route add 203.0.113.2 dev home mtu lock 1300; ip route add 2001:db8:113::2 dev home mtu lock 1300
		sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
		nft 'add table inet home; add chain inet home out { type nat hook postrouting priority 100; }; add rule inet home out iifname home masquerade'`)
	s.downloadsAt(1300)
	for _, client := range []netip.Addr{s.client.Addr(), s.client.Addr6()} { // Repeat with a small MTU on the ingress node itself.
		s.sh(s.Host(2), fmt.Sprintf("ip route add %s dev eth0 mtu lock 1290", client))
	}
	s.downloadsAt(1290)
}

// downloadsAt fails the test unless the backend learns the path MTU through n2.
func (s site) downloadsAt(mtu int) {
	for _, at := range []netip.Addr{s.Host(2).Addr(), s.Host(2).Addr6()} {
		c := s.call("tcp", at, 8080)
		c.ns = netOf(s.client, "home")
		s.sees(true, c)
		conn, err := c.dial()
		s.must(err)
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
		_, _ = conn.Write([]byte("!"))
		if n, err := io.CopyN(io.Discard, conn, download); err != nil {
			s.t.Errorf("%s, after %d bytes: %v", c, n, err)
		}
	}
	for _, client := range []netip.Addr{s.client.Addr(), s.client.Addr6()} {
		s.sh(s.Host(1), fmt.Sprintf("ip -n web route get %s | grep 'mtu %d'", client, mtu))
	}
}

// A network carries packets from clients' addresses, but its workloads must not be able to spoof
// them.
func (s site) workloadCannotSpoofClient() {
	m, a := s.Host(1), s.Host(2)
	s.ok(a, "attach", "poser", "--network", "net")
	c := siteCall{ns: netOf(a, "poser"), proto: "udp", to: netip.AddrPortFrom(s.endpoint(m, "web").IPv4.Addr(), 82)}
	var web net.PacketConn
	s.must(lab.InNetNS(netOf(m, "web"), func() (err error) { web, err = net.ListenPacket("udp", ":82"); return err }))
	defer web.Close()
	s.sh(a, fmt.Sprintf("ip -n poser addr add %s dev lo", s.client.Addr()))
	own := s.endpoint(a, "poser").IPv4.Addr()
	s.must(s.ping(a, "poser", c.to.Addr()))
	for _, from := range []netip.Addr{s.client.Addr(), own} {
		c.from = netip.AddrPortFrom(from, 2000)
		conn, err := c.dial()
		s.must(err)
		_, _ = conn.Write([]byte("?"))
		conn.Close()
	}
	_ = web.SetDeadline(time.Now().Add(2 * time.Second))
	if _, from, err := web.ReadFrom(make([]byte, 1)); err != nil || from.String() != c.from.String() {
		s.t.Errorf("the first packet came from %v (%v), want the workload's own address", from, err)
	}
}

// The ingress node starts first, while the backend's node is down and cannot announce the backend.
func (s site) connectionsSurviveRestarts() {
	m, a := s.Host(1), s.Host(2)
	still := s.standing(s.calls(8080, a)...)
	for _, h := range s.nodes() {
		s.must(h.KillDaemon())
	}
	for _, h := range []*lab.Host{a, m, s.Host(3)} {
		s.must(h.StartDaemon())
		for range 200 {
			still("after the start of " + h.Name())
		}
	}
	s.behind(a, "shop", "n1", "web", "used", "")
	still("after all restarts")
}

// This uses a new client address, because flows through other nodes would already occupy some of
// the client's ports at the backend.
func (s site) manyFlowsOfOneClient() {
	const client = "198.51.100.65"
	s.sh(s.client, "ip addr add "+client+" dev lo")
	s.sh(s.Host(2), "ip route add "+client+" via "+s.client.Addr().String())
	to := net.UDPAddrFromAddrPort(netip.AddrPortFrom(s.Host(2).Addr(), 8080))
	s.must(lab.InNetNS(netOf(s.client, ""), func() error {
		for first := 536; first < 1<<16; first += 100 { // 100 packets fit in the backend's socket buffer
			var some []net.Conn
			for port := first; port < first+100; port++ {
				c, err := net.DialUDP("udp", &net.UDPAddr{IP: net.ParseIP(client), Port: port}, to)
				if err != nil {
					return err
				}
				_, _ = c.Write([]byte("?"))
				some = append(some, c)
			}
			b := make([]byte, 100)
			for _, c := range some {
				_ = c.SetDeadline(time.Now().Add(2 * time.Second))
				n, err := c.Read(b)
				if c.Close(); string(b[:n]) != "web "+client {
					return fmt.Errorf("%s got the response %q: %v", c.LocalAddr(), b[:n], err)
				}
			}
		}
		return nil
	}))
	s.sees(true, s.call("tcp", s.Host(2).Addr(), 8080))
}

func (s site) ingressNodeIsRemoved() {
	m, a, b := s.Host(1), s.Host(2), s.Host(3)
	still := s.standing(s.call("tcp", a.Addr(), 8080), s.call("tcp", a.Addr6(), 8080))
	cut := s.call("tcp", b.Addr(), 8080)
	cut.from = netip.AddrPortFrom(s.client.Addr(), 20001)
	conn, err := cut.dial()
	s.must(err)
	defer conn.Close()
	s.ok(m, "node", "rm", "--force", b.Name())
	s.soon(testenv.Timeout, "one return route in each network", func(ctx context.Context) error {
		return m.Run(ctx, "sh", "-c", "for n in /run/netns/heddle-????????????; do [ $(nsenter --net=$n ip rule show pref 101 | wc -l) = 1 ] || exit; done")
	})
	if by, _, err := askOver(conn); err == nil {
		s.t.Errorf("%s still responds through the removed node", by)
	}
	still("through the other node")
	cut.to = netip.AddrPortFrom(a.Addr(), 8080)
	s.sees(true, cut)
}

// hidesClients is the last release in which backends saw a transit address instead of the client's.
const hidesClients = "30a73cf9b315c5a7716a7afd61a34e38a090a1d5"

// During a rolling upgrade, all ports stay available and no connection breaks. The client's source
// IP is preserved between upgraded nodes.
func TestClientAddressOverAnUpgrade(t *testing.T) {
	t.Parallel()
	needRoot(t)
	old := build(t, hidesClients)
	s := startSite(t, filepath.Dir(old))
	dir, err := cluster.Bin()
	s.must(err)
	install := func(h *lab.Host, program string) {
		s.must(h.StopDaemon())
		h.Install(program)
		s.must(h.StartDaemon())
		s.behind(h, "shop", "n2", "web", "used", "")
	}
	m, a, b, this := s.Host(1), s.Host(2), s.Host(3), filepath.Join(dir, "heddle")
	s.ok(m, "network", "create", "net", "--ipv6")
	s.ok(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8080:80/udp")
	s.backend(a, "web", "--network", "net", "--service", "shop")
	s.sees(false, s.calls(8080, m, b)...)
	still := s.standing(s.calls(8080, m, a, b)...)

	install(b, this)
	s.sees(false, s.calls(8080, m, b)...)
	still("after upgrading the ingress node")
	install(a, this)
	s.sees(true, s.calls(8080, b)...)
	s.sees(false, s.calls(8080, m)...)
	still("after upgrading the backend's node")
	for _, h := range []*lab.Host{a, b} {
		install(h, old)
		s.sees(false, s.calls(8080, m, b)...)
		still("when " + h.Name() + " was downgraded")
	}
	install(m, this)
	install(a, this)
	s.sees(true, s.calls(8080, m)...)
	s.soon(testenv.Timeout, "the managers have feature level 9", func(ctx context.Context) error {
		return m.Run(ctx, "sh", "-c", "test $(heddle status --format '{{.Level}}') -ge 9")
	})
	s.refused(m, 1, []string{"source allowlist", "upgrade heddle on n3"}, "service", "update", "shop", "--allow-from", "192.0.2.0/24")
	install(b, this)
	s.sees(true, s.calls(8080, m, a, b)...)
	still("after upgrading all nodes")
}
