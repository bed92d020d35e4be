//go:build linux

package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The service has the backends web1 on n1 and web2 on n2. Its clients are an external host and a
// workload on each node.
func TestServicePolicy(t *testing.T) {
	t.Parallel()
	env := startIngressCluster(t, "")
	m := env.Host(1)
	env.heddle(m, "network", "create", "net", "--ipv6", "--subnet", "10.30.0.0/24")
	env.heddle(m, "service", "create", "shop", "--network", "net", "--vip", shopVIP.Addr().String(), "--port", "80,80/udp",
		"--publish", "8080:80", "--publish", "8080:80/udp")
	env.sh(env.client, "ip route add local 198.51.100.0/24 dev lo")
	for _, h := range env.nodes() {
		env.sh(h, "ip route add 198.51.100.0/24 via "+env.client.Addr().String())
		env.heddle(h, "attach", "at-"+h.Name(), "--network", "net")
	}
	env.startShopBackend(m, "web1")
	env.startShopBackend(env.Host(2), "web2")
	env.awaitSourceIP(true, env.clientConns(8080, env.nodes()...)...)

	env.step("hide the client", func(env ingressEnv) {
		calls := env.clientConns(8080, env.Host(3))
		checkAlive := env.establish(calls...)
		env.updateShop("--hide-client")
		env.awaitSourceIP(false, calls...)
		env.checkTraceOutput(env.client.Addr(), "sees 247.104.0.")
		checkAlive("hidden")
		env.updateShop("--hide-client=false")
		env.awaitSourceIP(true, calls...)
	})
	env.step("prefer local backends", ingressEnv.prefersLocalBackends)
	env.step("weights and slow start", ingressEnv.balancesByWeight)
	env.step("affinity", ingressEnv.keepsClientAffinity)
	env.step("allow-from", ingressEnv.enforcesAllowlist)
	env.step("trace", ingressEnv.traceFromOutside)
	env.step("PROXY protocol", ingressEnv.healthChecksUseProxyProtocol)
	env.step("rolling replacement", ingressEnv.replaceUnderLoad)
}

var shopVIP = netip.MustParseAddrPort("10.30.0.200:80")

func (env ingressEnv) startShopBackend(h *lab.Host, name string) {
	env.t.Helper()
	env.startEchoBackend(h, name, "--network", "net", "--service", "shop")
}

func (env ingressEnv) updateShop(flags ...string) {
	env.t.Helper()
	env.heddle(env.Host(1), append([]string{"service", "update", "shop"}, flags...)...)
}

// connsThrough returns the connections that a node load-balances: to its published port, and from
// its workload to the virtual IP.
func (env ingressEnv) connsThrough(h *lab.Host) []connSpec {
	ns := netnsPath(h, "at-"+h.Name())
	return []connSpec{env.clientConn("tcp", h.Addr(), 8080), {ns: ns, proto: "tcp", to: shopVIP}, {ns: ns, proto: "udp", to: shopVIP}}
}

// awaitShare waits until a backend receives between least and most of 100 connections, for each of
// calls.
func (env ingressEnv) awaitShare(backend string, least, most int, calls ...connSpec) {
	env.t.Helper()
	for _, c := range calls {
		env.waitFor(testenv.Timeout, fmt.Sprintf("%s gets %d to %d connections over %s", backend, least, most, c), func(context.Context) error {
			got, err := c.countByBackend(100)
			if err == nil && (got[backend] < least || got[backend] > most) {
				err = fmt.Errorf("got %v", got)
			}
			return err
		})
	}
}

// countByBackend opens n connections and returns how many each backend received.
func (c connSpec) countByBackend(n int) (map[string]int, error) {
	got := map[string]int{}
	for range n {
		by, _, err := c.request()
		if err != nil {
			return nil, err
		}
		got[by]++
	}
	return got, nil
}

func (env ingressEnv) prefersLocalBackends() {
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.updateShop("--prefer", "local")
	env.awaitShare("web2", 100, 100, env.connsThrough(a)...)
	env.awaitShare("web2", 30, 70, env.connsThrough(b)...)
	checkAlive := env.establish(env.clientConns(8080, a)...)
	env.heddle(m, "node", "update", a.Name(), "--availability", "drain")
	env.awaitShare("web1", 100, 100, env.connsThrough(a)...)
	checkAlive("on a drained node")
	env.heddle(m, "node", "update", a.Name(), "--availability", "active", "--label-add", "zone=east")
	env.updateShop("--prefer", "zone")
	env.heddle(m, "node", "update", b.Name(), "--label-add", "zone=east")
	env.awaitShare("web2", 100, 100, env.connsThrough(b)...)
	env.updateShop("--prefer", "none")
}

func (env ingressEnv) balancesByWeight() {
	b := env.Host(3)
	env.updateShop("--weight", "web1=9")
	env.awaitShare("web1", 82, 97, env.connsThrough(b)...)
	env.updateShop("--slow-start", "9s", "--weight", "web1=1,web3=2")
	env.must(b.StopDaemon()) // backends that exist when the daemon starts skip slow start
	env.must(b.StartDaemon())
	env.awaitBackendState(b, "shop", "n2", "web2", "used", "")
	env.awaitShare("web1", 35, 65, env.connsThrough(b)...)
	env.startShopBackend(b, "web3")
	env.awaitShare("web3", 1, 25, env.connsThrough(b)[0])
	env.awaitShare("web3", 45, 70, env.connsThrough(b)...)
	env.updateShop("--slow-start", "0", "--weight", "web3=1")
	env.heddle(b, "detach", "web3", "--grace", "0")
}

func (env ingressEnv) keepsClientAffinity() {
	b := env.Host(3)
	env.startShopBackend(b, "web3")
	env.updateShop("--affinity", "client")
	env.heddleFails(b, 1, []string{"--affinity", "--prefer"}, "service", "update", "shop", "--prefer", "local")
	awaitAssignments := func() (backendOf map[byte]string) {
		env.must(eventually(env.t.Context(), testenv.Timeout, func(context.Context) error {
			backendOf = map[byte]string{}
			for client := byte(1); client <= 90; client++ {
				for i, h := range env.nodes() {
					c := env.clientConn([]string{"tcp", "udp"}[i%2], h.Addr(), 8080)
					c.from = netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 51, 100, client}), 0)
					by, _, err := c.request()
					if err != nil || i > 0 && by != backendOf[client] {
						return fmt.Errorf("%s reached %s, but over %s it reached %s: %v", c.from, backendOf[client], c, by, err)
					}
					backendOf[client] = by
				}
			}
			return nil
		}))
		return backendOf
	}
	before := awaitAssignments()
	for _, c := range append(env.connsThrough(b), env.clientConn("tcp", b.Addr6(), 8080)) {
		// A reused UDP source port may match an old flow, so retry.
		env.waitFor(testenv.Timeout, "a single backend over "+c.String(), func(context.Context) error {
			if got, err := c.countByBackend(30); len(got) != 1 {
				return fmt.Errorf("got %v: %v", got, err)
			}
			return nil
		})
	}
	env.heddle(b, "detach", "web3", "--grace", "0")
	moved := awaitAssignments()
	maps.DeleteFunc(moved, func(client byte, by string) bool { return by == before[client] })
	for client := range moved {
		if before[client] != "web3" {
			env.t.Errorf("client %d moved away from %s, which is still active", client, before[client])
		}
	}
	if len(moved) < 15 || len(moved) > 45 {
		env.t.Errorf("removing one of three backends moved %d of 90 clients", len(moved))
	}
	env.updateShop("--affinity", "none")
	env.awaitShare("web1", 30, 70, env.connsThrough(b)...)
}

func (env ingressEnv) enforcesAllowlist() {
	b := env.Host(3)
	allowed, denied := env.clientConn("tcp", b.Addr(), 8080), env.clientConns(8080, b)
	allowed.from = netip.MustParseAddrPort("198.51.100.7:0")
	established, err := denied[0].dial()
	env.must(err)
	defer established.Close()
	env.updateShop("--allow-from", "198.51.100.0/25,255.0.0.0/8")
	env.waitFor(testenv.Timeout, "an established connection is blocked", func(context.Context) error {
		if _, _, err := requestOn(established); err == nil {
			return errors.New("it still works")
		}
		return nil
	})
	var all sync.WaitGroup
	for _, c := range denied {
		all.Go(func() {
			if by, _, err := c.request(); err == nil {
				env.t.Errorf("%s should be blocked, but reached %s", c, by)
			}
		})
	}
	all.Wait()
	loopback := connSpec{ns: netnsPath(b, ""), proto: "tcp", to: netip.MustParseAddrPort("127.0.0.1:8080")}
	for _, c := range []connSpec{allowed, loopback} {
		_, err = c.countByBackend(5)
		env.must(err)
	}
	checkCounters := func(want string) {
		env.t.Helper()
		if got := env.heddle(b, "service", "inspect", "shop", "--format", "{{.AllowCounts.Allowed}} {{ge .AllowCounts.Denied 5}}"); got != want {
			env.t.Errorf("allowlist counters = %q, want %q", got, want)
		}
	}
	checkCounters("5 true")
	env.checkTraceOutput(env.client.Addr(), "allow-from on n3", "--allow-from 198.51.100.0/25,255.0.0.0/8,"+env.client.Addr().String())
	env.updateShop("--allow-from", "::/0")
	env.awaitSourceIP(true, denied[1])
	checkCounters("6 true")
	env.updateShop("--allow-from", "any")
	env.awaitSourceIP(true, denied...)
}

// checkTraceOutput fails the test unless the trace from a client to port 8080 on n3 contains all
// the words.
func (env ingressEnv) checkTraceOutput(client netip.Addr, words ...string) {
	env.t.Helper()
	output, err := env.Host(1).Output(env.t.Context(), "sh", "-c", fmt.Sprintf("heddle trace %s n3 --port 8080 -v 2>&1; echo exit $?", client))
	env.must(err)
	for _, word := range words {
		if !strings.Contains(output, word) {
			env.t.Errorf("the trace lacks %q:\n%s", word, output)
		}
	}
}

func (env ingressEnv) traceFromOutside() {
	b := env.Host(3)
	for _, client := range []netip.Addr{env.client.Addr(), env.client.Addr6()} {
		env.checkTraceOutput(client, "sees "+client.String(), "replies leave through n3", "exit 0")
	}
	env.sh(b, "ip route add blackhole 203.0.113.9")
	env.checkTraceOutput(netip.MustParseAddr("203.0.113.9"), "host's route on n3: ", "exit 1")
	env.heddleFails(b, 1, []string{"NODE --port"}, "trace", "203.0.113.9", "n3")

	// Route the replies to one client through a second interface.
	c := env.clientConn("tcp", b.Addr(), 8080)
	c.from = netip.MustParseAddrPort("198.51.100.9:0")
	env.sh(b, fmt.Sprintf(`set -e; ip link add side link eth0 type macvlan; ip link set side arp off up
		ip neigh add %s lladdr %s dev side; ip route add %[1]s dev side`, c.from.Addr(), env.macOf(env.client)))
	defer env.sh(b, "ip link del side; sysctl -qw net.ipv4.conf.eth0.rp_filter=0")
	env.sh(b, "sysctl -qw net.ipv4.conf.eth0.rp_filter=1")
	const fix = "sysctl -w net/ipv4/conf/eth0/rp_filter=2"
	env.checkTraceOutput(c.from.Addr(), "rp_filter on n3: strict on eth0", fix)
	env.sh(b, fix)
	if _, seen, err := c.request(); seen != c.from.Addr().String() {
		env.t.Errorf("with asymmetric routes the backend sees %q: %v", seen, err)
	}
}

func (env ingressEnv) listenIn(h *lab.Host, workload string) (l net.Listener) {
	env.t.Helper()
	env.must(lab.InNetNS(netnsPath(h, workload), func() (err error) { l, err = net.Listen("tcp", ":80"); return err }))
	env.t.Cleanup(func() { l.Close() })
	return l
}

func (env ingressEnv) healthChecksUseProxyProtocol() {
	m := env.Host(1)
	env.heddle(m, "service", "create", "edge", "--network", "net", "--port", "80", "--publish", "8082:80", "--health", "http:/")
	env.heddle(m, "attach", "strict", "--network", "net", "--service", "edge")
	l := env.listenIn(m, "strict")
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			r, header := bufio.NewReader(c), make([]byte, 16)
			_, _ = io.ReadFull(r, header)
			status := 400
			if _, err := http.ReadRequest(r); err == nil && fmt.Sprintf("%x", header) == "0d0a0d0a000d0a515549540a20000000" {
				status = 200
			}
			fmt.Fprintf(c, "HTTP/1.0 %d\r\n\r\n", status)
			c.Close()
		}
	}()
	env.awaitBackendState(m, "edge", "n1", "strict", "starting", "GET /: 400")
	env.heddle(m, "service", "update", "edge", "--proxy-protocol")
	env.awaitBackendState(m, "edge", "n1", "strict", "used", "")
}

// replaceUnderLoad replaces all backends and drains a node while 200 clients open one connection
// after another to two nodes. No request may fail, and none is retried.
func (env ingressEnv) replaceUnderLoad() {
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(m, "service", "create", "roll", "--network", "net", "--port", "80", "--publish", "8083:80", "--health", "tcp", "--health-timeout", "10s")
	addBackend := func(h *lab.Host, name string) {
		env.startEchoBackend(h, name, "--network", "net", "--service", "roll")
		env.awaitShare(name, 1, 100, env.clientConn("tcp", a.Addr(), 8083), env.clientConn("tcp", b.Addr(), 8083))
	}
	addBackend(m, "old1")
	addBackend(a, "old2")
	ctx, stop := context.WithCancel(env.t.Context())
	var all sync.WaitGroup
	var sent atomic.Int64
	defer func() { stop(); all.Wait(); env.t.Log(sent.Load(), "requests") }()
	session := func(c connSpec, requests int) error {
		conn, err := c.dial()
		if err != nil {
			return err
		}
		defer conn.Close()
		for ; requests > 0 && err == nil; requests-- {
			time.Sleep(100 * time.Millisecond) // think time
			_, _, err = requestOn(conn)
			sent.Add(1)
		}
		return err
	}
	for i := range 200 {
		all.Go(func() {
			for c := env.clientConn("tcp", env.Workers()[i%2].Addr(), 8083); ctx.Err() == nil; {
				if err := session(c, 3+i%7); err != nil {
					env.t.Errorf("%s: %v", c, err)
					return
				}
			}
		})
	}
	addBackend(b, "new1")
	env.heddle(m, "detach", "old1")
	addBackend(m, "new2")
	env.heddle(m, "node", "update", a.Name(), "--availability", "drain")
	env.awaitShare("old2", 0, 0, env.clientConn("tcp", a.Addr(), 8083))
	env.heddle(a, "detach", "old2")
	env.awaitShare("new1", 30, 70, env.clientConn("tcp", a.Addr(), 8083))
}
