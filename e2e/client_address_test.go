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
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A backend on n1 sees the client's source IP, whichever node the client connects to.
func TestClientAddress(t *testing.T) {
	t.Parallel()
	env := startIngressCluster(t, "")
	m := env.Host(1)
	for _, h := range env.nodes() {
		// The host's fwmark rules must not match heddle's marks.
		env.sh(h, "sysctl -qw net.ipv4.conf.all.rp_filter=1 && ip rule add not fwmark 0/0xffff blackhole")
	}
	// The gateway shares a longer prefix with the client than the transit address does. The kernel
	// therefore sends ICMPv6 errors from the gateway, and heddle must rewrite their source.
	env.heddle(m, "network", "create", "net", "--ipv6", "--subnet", "fd74::/64")
	env.heddle(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8080:80/udp", "--publish", "8081:81/udp")
	env.startEchoBackend(m, "web", "--network", "net", "--service", "shop")
	env.awaitSourceIP(true, env.clientConns(8080, env.nodes()...)...)

	env.step("one client port through all nodes", ingressEnv.sameClientPortOnAllNodes)
	env.step("errors", ingressEnv.icmpErrorsReachClient)
	env.step("path MTU behind a NAT gateway", ingressEnv.pathMTUBehindNAT)
	env.step("first workload on an ingress node", ingressEnv.firstWorkloadOnIngressNode)
	env.step("source guard", ingressEnv.workloadCannotSpoofClient)
	env.step("restarts", ingressEnv.connectionsSurviveRestarts)
	env.step("repair", func(env ingressEnv) {
		for _, damage := range []string{
			"nft delete table inet heddle-callers", "ip route flush table 100002; ip -6 route flush table 100003",
			"ip rule del pref 4000", "ip -6 rule del pref 2000",
			"sysctl -qw net.ipv4.conf.br0.rp_filter=1 net.ipv4.conf.all.rp_filter=1",
		} {
			env.t.Log(damage)
			env.runInAllNetworks(m, damage)
			env.awaitSourceIP(true, env.clientConns(8080, env.Workers()...)...)
		}
	})
	env.step("65,000 flows of one client", ingressEnv.manyFlowsOfOneClient)
	env.step("encrypted", func(env ingressEnv) {
		env.heddle(m, "network", "create", "sealed", "--ipv6", "--encrypted")
		env.heddle(m, "service", "create", "vault", "--network", "sealed", "--publish", "8443:80", "--publish", "8443:80/udp")
		env.startEchoBackend(m, "safe", "--network", "sealed", "--service", "vault")
		env.awaitSourceIP(true, env.clientConns(8443, env.nodes()...)...)
	})
	env.step("a node is removed", ingressEnv.ingressNodeIsRemoved)
}

func (env ingressEnv) sameClientPortOnAllNodes() {
	calls := env.clientConns(8080, env.nodes()...)
	for i, c := range calls {
		if calls[i].from = netip.AddrPortFrom(env.client.Addr(), 20000); c.to.Addr().Is6() {
			calls[i].from = netip.AddrPortFrom(env.client.Addr6(), 20000)
		}
	}
	env.establish(calls...)("with all connections established")
}

func (env ingressEnv) icmpErrorsReachClient() {
	m, a := env.Host(1), env.Host(2)
	for _, at := range []netip.Addr{a.Addr(), a.Addr6()} {
		if _, _, err := env.clientConn("udp", at, 8081).request(); !errors.Is(err, syscall.ECONNREFUSED) {
			env.t.Errorf("closed backend port: got %v, want ECONNREFUSED", err)
		}
	}
	for _, web := range endpointAddrs(env.endpoint(m, "web")) {
		at := map[bool]netip.Addr{true: a.Addr(), false: a.Addr6()}[web.Is4()]
		env.runInAllNetworks(m, "ip route add prohibit "+web.String())
		requests := 1
		if web.Is6() {
			requests = 20 // more than the burst of the per-client ICMPv6 limit, which must be off
		}
		for range requests {
			if _, _, err := env.clientConn("udp", at, 8080).request(); !errors.Is(err, syscall.EHOSTUNREACH) && !errors.Is(err, syscall.EACCES) {
				env.t.Errorf("backend %s has no route on its node: got %v, want EHOSTUNREACH or EACCES", web, err)
			}
		}
		env.runInAllNetworks(m, "ip route del prohibit "+web.String())
	}
}

func (env ingressEnv) pathMTUBehindNAT() {
	env.sh(env.client, `set -e; ip netns add home; ip link add home type veth peer eth0 netns home
		ip link set home up; ip -n home link set eth0 up
		ip addr add 203.0.113.1/24 dev home; ip addr add 2001:db8:113::1/64 dev home nodad
		ip -n home addr add 203.0.113.2/24 dev eth0; ip -n home addr add 2001:db8:113::2/64 dev eth0 nodad
		ip -n home route add default via 203.0.113.1; ip -n home route add default via 2001:db8:113::1
		ip route add 203.0.113.2 dev home mtu lock 1300; ip route add 2001:db8:113::2 dev home mtu lock 1300
		sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
		nft 'add table inet home; add chain inet home out { type nat hook postrouting priority 100; }; add rule inet home out iifname home masquerade'`)
	env.checkPathMTU(1300)
	for _, client := range []netip.Addr{env.client.Addr(), env.client.Addr6()} { // Repeat with a small MTU on the ingress node itself.
		env.sh(env.Host(2), fmt.Sprintf("ip route add %s dev eth0 mtu lock 1290", client))
	}
	env.checkPathMTU(1290)
}

// checkPathMTU fails the test unless the backend learns the path MTU through n2.
func (env ingressEnv) checkPathMTU(mtu int) {
	for _, at := range []netip.Addr{env.Host(2).Addr(), env.Host(2).Addr6()} {
		c := env.clientConn("tcp", at, 8080)
		c.ns = netnsPath(env.client, "home")
		env.awaitSourceIP(true, c)
		conn, err := c.dial()
		env.must(err)
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(testenv.Timeout))
		_, _ = conn.Write([]byte("!"))
		if n, err := io.CopyN(io.Discard, conn, downloadSize); err != nil {
			env.t.Errorf("%s, after %d bytes: %v", c, n, err)
		}
	}
	for _, client := range []netip.Addr{env.client.Addr(), env.client.Addr6()} {
		env.sh(env.Host(1), fmt.Sprintf("ip -n web route get %s | grep 'mtu %d'", client, mtu))
	}
}

// A network carries packets from clients' addresses, but its workloads must not be able to spoof
// them.
// An ingress node has entries only for backends until it gets a workload.
func (env ingressEnv) firstWorkloadOnIngressNode() {
	m, a := env.Host(1), env.Host(2)
	env.heddle(m, "attach", "db", "--network", "net")
	db := env.endpoint(m, "db").IPv4.Addr()
	env.waitFor(testenv.Timeout, "the ingress node has the record", func(ctx context.Context) error {
		return a.Run(ctx, "heddle", "resolve", "db", "--network", "net")
	})
	env.runInAllNetworks(a, fmt.Sprintf(`test -z "$(ip neigh show to %s)"`, db))

	checkAlive := env.establish(env.clientConns(8080, a)...)
	env.heddle(a, "attach", "app", "--network", "net")
	env.runInAllNetworks(a, fmt.Sprintf(`test -n "$(ip neigh show to %s)"`, db))
	env.must(env.ping(a, "app", db))
	checkAlive("after the attach")
}

func (env ingressEnv) workloadCannotSpoofClient() {
	m, a := env.Host(1), env.Host(2)
	env.heddle(a, "attach", "poser", "--network", "net")
	c := connSpec{ns: netnsPath(a, "poser"), proto: "udp", to: netip.AddrPortFrom(env.endpoint(m, "web").IPv4.Addr(), 82)}
	var web net.PacketConn
	env.must(lab.InNetNS(netnsPath(m, "web"), func() (err error) { web, err = net.ListenPacket("udp", ":82"); return err }))
	defer web.Close()
	env.sh(a, fmt.Sprintf("ip -n poser addr add %s dev lo", env.client.Addr()))
	own := env.endpoint(a, "poser").IPv4.Addr()
	env.must(env.ping(a, "poser", c.to.Addr()))
	for _, from := range []netip.Addr{env.client.Addr(), own} {
		c.from = netip.AddrPortFrom(from, 2000)
		conn, err := c.dial()
		env.must(err)
		_, _ = conn.Write([]byte("?"))
		conn.Close()
	}
	_ = web.SetDeadline(time.Now().Add(testenv.Timeout))
	if _, from, err := web.ReadFrom(make([]byte, 1)); err != nil || from.String() != c.from.String() {
		env.t.Errorf("the first packet came from %v (%v), want the workload's own address", from, err)
	}
}

// The ingress node starts first, while the backend's node is down and cannot announce the backend.
func (env ingressEnv) connectionsSurviveRestarts() {
	m, a := env.Host(1), env.Host(2)
	checkAlive := env.establish(env.clientConns(8080, a)...)
	for _, h := range env.nodes() {
		env.must(h.KillDaemon())
	}
	for _, h := range []*lab.Host{a, m, env.Host(3)} {
		env.must(h.StartDaemon())
		for range 200 {
			checkAlive("after the start of " + h.Name())
		}
	}
	env.awaitBackendState(a, "shop", "n1", "web", "used", "")
	checkAlive("after all restarts")
}

// This uses a new client address, because flows through other nodes would already occupy some of
// the client's ports at the backend.
func (env ingressEnv) manyFlowsOfOneClient() {
	const client = "198.51.100.65"
	env.sh(env.client, "ip addr add "+client+" dev lo")
	env.sh(env.Host(2), "ip route add "+client+" via "+env.client.Addr().String())
	to := net.UDPAddrFromAddrPort(netip.AddrPortFrom(env.Host(2).Addr(), 8080))
	env.must(lab.InNetNS(netnsPath(env.client, ""), func() error {
		for first := 536; first < 1<<16; first += 100 { // 100 packets fit in the backend's socket buffer
			var batch []net.Conn
			for port := first; port < first+100; port++ {
				c, err := net.DialUDP("udp", &net.UDPAddr{IP: net.ParseIP(client), Port: port}, to)
				if err != nil {
					return err
				}
				_, _ = c.Write([]byte("?"))
				batch = append(batch, c)
			}
			b := make([]byte, 100)
			for _, c := range batch {
				_ = c.SetDeadline(time.Now().Add(testenv.Timeout))
				n, err := c.Read(b)
				if c.Close(); string(b[:n]) != "web "+client {
					return fmt.Errorf("%s got the response %q: %v", c.LocalAddr(), b[:n], err)
				}
			}
		}
		return nil
	}))
	env.awaitSourceIP(true, env.clientConn("tcp", env.Host(2).Addr(), 8080))
}

func (env ingressEnv) ingressNodeIsRemoved() {
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	checkAlive := env.establish(env.clientConn("tcp", a.Addr(), 8080), env.clientConn("tcp", a.Addr6(), 8080))
	viaRemoved := env.clientConn("tcp", b.Addr(), 8080)
	viaRemoved.from = netip.AddrPortFrom(env.client.Addr(), 20001)
	conn, err := viaRemoved.dial()
	env.must(err)
	defer conn.Close()
	env.heddle(m, "node", "rm", "--force", b.Name())
	env.waitFor(testenv.Timeout, "one return route in each network", func(ctx context.Context) error {
		return m.Run(ctx, "sh", "-c", "for n in /run/netns/heddle-????????????; do [ $(nsenter --net=$n ip rule show pref 4000 | wc -l) = 1 ] || exit; done")
	})
	if by, _, err := requestOn(conn); err == nil {
		env.t.Errorf("%s still responds through the removed node", by)
	}
	checkAlive("through the other node")
	viaRemoved.to = netip.AddrPortFrom(a.Addr(), 8080)
	env.awaitSourceIP(true, viaRemoved)
}

// releaseWithoutSourceIP is the last release in which backends saw a transit address instead of the
// client's.
const releaseWithoutSourceIP = "30a73cf9b315c5a7716a7afd61a34e38a090a1d5"

// During a rolling upgrade, all ports stay available and no connection breaks. The client's source
// IP is preserved between upgraded nodes.
func TestClientAddressDuringUpgrade(t *testing.T) {
	t.Parallel()
	needRoot(t)
	old := buildCommit(t, releaseWithoutSourceIP)
	env := startIngressCluster(t, filepath.Dir(old))
	dir, err := cluster.Bin()
	env.must(err)
	install := func(h *lab.Host, program string) {
		env.must(h.StopDaemon())
		h.Install(program)
		env.must(h.StartDaemon())
		env.awaitBackendState(h, "shop", "n2", "web", "used", "")
	}
	m, a, b, current := env.Host(1), env.Host(2), env.Host(3), filepath.Join(dir, "heddle")
	env.heddle(m, "network", "create", "net", "--ipv6")
	env.heddle(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8080:80/udp")
	env.startEchoBackend(a, "web", "--network", "net", "--service", "shop")
	env.awaitSourceIP(false, env.clientConns(8080, m, b)...)
	env.awaitSourceIP(true, env.clientConns(8080, a)...)
	checkAlive := env.establish(env.clientConns(8080, m, a, b)...)

	install(b, current)
	env.awaitSourceIP(false, env.clientConns(8080, m, b)...)
	checkAlive("after upgrading the ingress node")
	install(a, current)
	env.awaitSourceIP(true, env.clientConns(8080, b)...)
	env.awaitSourceIP(false, env.clientConns(8080, m)...)
	checkAlive("after upgrading the backend's node")
	for _, h := range []*lab.Host{a, b} {
		install(h, old)
		env.awaitSourceIP(false, env.clientConns(8080, m, b)...)
		checkAlive("when " + h.Name() + " was downgraded")
	}
	install(m, current)
	install(a, current)
	env.awaitSourceIP(true, env.clientConns(8080, m)...)
	env.waitFor(testenv.Timeout, "the managers have feature level 9", func(ctx context.Context) error {
		return m.Run(ctx, "sh", "-c", "test $(heddle status --format '{{.Level}}') -ge 9")
	})
	env.heddleFails(m, 1, []string{"source allowlist", "upgrade heddle on n3"}, "service", "update", "shop", "--allow-from", "192.0.2.0/24")
	install(b, current)
	env.awaitSourceIP(true, env.clientConns(8080, m, a, b)...)
	checkAlive("after upgrading all nodes")
}

// Connections survive when the backend's node replaces its flat routing rules with a tree, and back.
func TestReturnPathsDuringUpgrade(t *testing.T) {
	t.Parallel()
	needRoot(t)
	old := buildCommit(t, released.Level10)
	env := startIngressCluster(t, filepath.Dir(old))
	dir, err := cluster.Bin()
	env.must(err)
	m, a := env.Host(1), env.Host(2)
	env.heddle(m, "network", "create", "net", "--ipv6")
	env.heddle(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8080:80/udp")
	env.startEchoBackend(a, "web", "--network", "net", "--service", "shop")
	env.awaitSourceIP(true, env.clientConns(8080, env.nodes()...)...)
	checkAlive := env.establish(env.clientConns(8080, env.nodes()...)...)

	current := filepath.Join(dir, "heddle")
	for _, program := range []string{current, old, current} {
		env.must(a.StopDaemon())
		a.Install(program)
		env.must(a.StartDaemon())
		flatRules := map[string]int{old: 2, current: 0}[program]
		env.waitFor(testenv.Timeout, "the rules of "+program, func(ctx context.Context) error {
			checkAlive("while the rules change")
			return a.Run(ctx, "sh", "-c", fmt.Sprintf(
				"test $(nsenter --net=$(ls /run/netns/heddle-????????????) ip -6 rule show pref 101 | wc -l) = %d", flatRules))
		})
		checkAlive("with the rules of " + program)
	}
}
