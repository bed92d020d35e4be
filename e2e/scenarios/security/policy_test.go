//go:build linux

package security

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

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The service has the backends web1 on n1 and web2 on n2. Its clients are an external host and a
// workload on each node.
func TestServicePolicy(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartIngressCluster(t, "")
	m := env.Host(1)
	env.Heddle(m, "network", "create", "net", "--ipv6", "--subnet", "10.30.0.0/24")
	env.Heddle(m, "service", "create", "shop", "--network", "net", "--vip", shopVIP.Addr().String(), "--port", "80,80/udp",
		"--publish", "8080:80", "--publish", "8080:80/udp")
	env.Sh(env.Client, "ip route add local 198.51.100.0/24 dev lo")
	for _, h := range env.Nodes() {
		env.Sh(h, "ip route add 198.51.100.0/24 via "+env.Client.Addr().String())
		env.Heddle(h, "attach", "at-"+h.Name(), "--network", "net")
	}
	startShopBackend(env, m, "web1")
	startShopBackend(env, env.Host(2), "web2")
	env.AwaitSourceIP(true, env.ClientConns(8080, env.Nodes()...)...)

	env.Step("hide the client", func(env harness.IngressEnv) {
		calls := env.ClientConns(8080, env.Host(3))
		checkAlive := env.Establish(calls...)
		updateShop(env, "--hide-client")
		env.AwaitSourceIP(false, calls...)
		checkTraceOutput(env, env.Client.Addr(), "sees 247.104.0.")
		checkAlive("hidden")
		updateShop(env, "--hide-client=false")
		env.AwaitSourceIP(true, calls...)
	})
	env.Step("prefer local backends", prefersLocalBackends)
	env.Step("weights and slow start", balancesByWeight)
	env.Step("affinity", keepsClientAffinity)
	env.Step("allow-from", enforcesAllowlist)
	env.Step("trace", traceFromOutside)
	env.Step("PROXY protocol", healthChecksUseProxyProtocol)
	env.Step("rolling replacement", replaceUnderLoad)
}

var shopVIP = netip.MustParseAddrPort("10.30.0.200:80")

func startShopBackend(env harness.IngressEnv, h *lab.Host, name string) {
	env.T.Helper()
	env.StartEchoBackend(h, name, "--network", "net", "--service", "shop")
}

func updateShop(env harness.IngressEnv, flags ...string) {
	env.T.Helper()
	env.Heddle(env.Host(1), append([]string{"service", "update", "shop"}, flags...)...)
}

// connsThrough returns the connections that a node load-balances: to its published port, and from
// its workload to the virtual IP.
func connsThrough(env harness.IngressEnv, h *lab.Host) []harness.ConnSpec {
	ns := harness.NetnsPath(h, "at-"+h.Name())
	return []harness.ConnSpec{env.ClientConn("tcp", h.Addr(), 8080), {NS: ns, Proto: "tcp", To: shopVIP}, {NS: ns, Proto: "udp", To: shopVIP}}
}

// awaitShare waits until a backend receives between least and most of 100 connections, for each of
// calls.
func awaitShare(env harness.IngressEnv, backend string, least, most int, calls ...harness.ConnSpec) {
	env.T.Helper()
	for _, c := range calls {
		env.WaitFor(testenv.Timeout, fmt.Sprintf("%s gets %d to %d connections over %s", backend, least, most, c), func(context.Context) error {
			got, err := countByBackend(c, 100)
			if err == nil && (got[backend] < least || got[backend] > most) {
				err = fmt.Errorf("got %v", got)
			}
			return err
		})
	}
}

// countByBackend opens n connections and returns how many each backend received.
func countByBackend(c harness.ConnSpec, n int) (map[string]int, error) {
	got := map[string]int{}
	for range n {
		by, _, err := c.Request()
		if err != nil {
			return nil, err
		}
		got[by]++
	}
	return got, nil
}

func prefersLocalBackends(env harness.IngressEnv) {
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	updateShop(env, "--prefer", "local")
	awaitShare(env, "web2", 100, 100, connsThrough(env, a)...)
	awaitShare(env, "web2", 30, 70, connsThrough(env, b)...)
	checkAlive := env.Establish(env.ClientConns(8080, a)...)
	env.Heddle(m, "node", "update", a.Name(), "--availability", "drain")
	awaitShare(env, "web1", 100, 100, connsThrough(env, a)...)
	checkAlive("on a drained node")
	env.Heddle(m, "node", "update", a.Name(), "--availability", "active", "--label-add", "zone=east")
	updateShop(env, "--prefer", "zone")
	env.Heddle(m, "node", "update", b.Name(), "--label-add", "zone=east")
	awaitShare(env, "web2", 100, 100, connsThrough(env, b)...)
	updateShop(env, "--prefer", "none")
}

func balancesByWeight(env harness.IngressEnv) {
	b := env.Host(3)
	updateShop(env, "--weight", "web1=9")
	awaitShare(env, "web1", 82, 97, connsThrough(env, b)...)
	updateShop(env, "--slow-start", "9s", "--weight", "web1=1,web3=2")
	env.Must(b.StopDaemon()) // backends that exist when the daemon starts skip slow start
	env.Must(b.StartDaemon())
	env.AwaitBackendState(b, "shop", "n2", "web2", "used", "")
	awaitShare(env, "web1", 35, 65, connsThrough(env, b)...)
	startShopBackend(env, b, "web3")
	awaitShare(env, "web3", 1, 25, connsThrough(env, b)[0])
	awaitShare(env, "web3", 45, 70, connsThrough(env, b)...)
	updateShop(env, "--slow-start", "0", "--weight", "web3=1")
	env.Heddle(b, "detach", "web3", "--grace", "0")
}

func keepsClientAffinity(env harness.IngressEnv) {
	b := env.Host(3)
	startShopBackend(env, b, "web3")
	updateShop(env, "--affinity", "client")
	env.HeddleFails(b, 1, []string{"--affinity", "--prefer"}, "service", "update", "shop", "--prefer", "local")
	awaitAssignments := func() (backendOf map[byte]string) {
		env.Must(harness.Eventually(env.T.Context(), testenv.Timeout, func(context.Context) error {
			backendOf = map[byte]string{}
			for client := byte(1); client <= 90; client++ {
				for i, h := range env.Nodes() {
					c := env.ClientConn([]string{"tcp", "udp"}[i%2], h.Addr(), 8080)
					c.From = netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 51, 100, client}), 0)
					by, _, err := c.Request()
					if err != nil || i > 0 && by != backendOf[client] {
						return fmt.Errorf("%s reached %s, but over %s it reached %s: %v", c.From, backendOf[client], c, by, err)
					}
					backendOf[client] = by
				}
			}
			return nil
		}))
		return backendOf
	}
	before := awaitAssignments()
	for _, c := range append(connsThrough(env, b), env.ClientConn("tcp", b.Addr6(), 8080)) {
		// A reused UDP source port may match an old flow, so retry.
		env.WaitFor(testenv.Timeout, "a single backend over "+c.String(), func(context.Context) error {
			if got, err := countByBackend(c, 30); len(got) != 1 {
				return fmt.Errorf("got %v: %v", got, err)
			}
			return nil
		})
	}
	env.Heddle(b, "detach", "web3", "--grace", "0")
	moved := awaitAssignments()
	maps.DeleteFunc(moved, func(client byte, by string) bool { return by == before[client] })
	for client := range moved {
		if before[client] != "web3" {
			env.T.Errorf("client %d moved away from %s, which is still active", client, before[client])
		}
	}
	if len(moved) < 15 || len(moved) > 45 {
		env.T.Errorf("removing one of three backends moved %d of 90 clients", len(moved))
	}
	updateShop(env, "--affinity", "none")
	awaitShare(env, "web1", 30, 70, connsThrough(env, b)...)
}

func enforcesAllowlist(env harness.IngressEnv) {
	b := env.Host(3)
	allowed, denied := env.ClientConn("tcp", b.Addr(), 8080), env.ClientConns(8080, b)
	allowed.From = netip.MustParseAddrPort("198.51.100.7:0")
	established, err := denied[0].Dial()
	env.Must(err)
	defer established.Close()
	updateShop(env, "--allow-from", "198.51.100.0/25,255.0.0.0/8")
	env.WaitFor(testenv.Timeout, "an established connection is blocked", func(context.Context) error {
		if _, _, err := harness.RequestOn(established); err == nil {
			return errors.New("it still works")
		}
		return nil
	})
	var all sync.WaitGroup
	for _, c := range denied {
		all.Go(func() {
			if by, _, err := c.Request(); err == nil {
				env.T.Errorf("%s should be blocked, but reached %s", c, by)
			}
		})
	}
	all.Wait()
	loopback := harness.ConnSpec{NS: harness.NetnsPath(b, ""), Proto: "tcp", To: netip.MustParseAddrPort("127.0.0.1:8080")}
	for _, c := range []harness.ConnSpec{allowed, loopback} {
		_, err = countByBackend(c, 5)
		env.Must(err)
	}
	checkCounters := func(want string) {
		env.T.Helper()
		if got := env.Heddle(b, "service", "inspect", "shop", "--format", "{{.AllowCounts.Allowed}} {{ge .AllowCounts.Denied 5}}"); got != want {
			env.T.Errorf("allowlist counters = %q, want %q", got, want)
		}
	}
	checkCounters("5 true")
	checkTraceOutput(env, env.Client.Addr(), "allow-from on n3", "--allow-from 198.51.100.0/25,255.0.0.0/8,"+env.Client.Addr().String())
	updateShop(env, "--allow-from", "::/0")
	env.AwaitSourceIP(true, denied[1])
	checkCounters("6 true")
	updateShop(env, "--allow-from", "any")
	env.AwaitSourceIP(true, denied...)
}

// checkTraceOutput fails the test unless the trace from a client to port 8080 on n3 contains all
// the words.
func checkTraceOutput(env harness.IngressEnv, client netip.Addr, words ...string) {
	env.T.Helper()
	output, err := env.Host(1).Output(env.T.Context(), "sh", "-c", fmt.Sprintf("heddle trace %s n3 --port 8080 -v 2>&1; echo exit $?", client))
	env.Must(err)
	for _, word := range words {
		if !strings.Contains(output, word) {
			env.T.Errorf("the trace lacks %q:\n%s", word, output)
		}
	}
}

func traceFromOutside(env harness.IngressEnv) {
	b := env.Host(3)
	for _, client := range []netip.Addr{env.Client.Addr(), env.Client.Addr6()} {
		checkTraceOutput(env, client, "sees "+client.String(), "replies leave through n3", "exit 0")
	}
	env.Sh(b, "ip route add blackhole 203.0.113.9")
	checkTraceOutput(env, netip.MustParseAddr("203.0.113.9"), "host's route on n3: ", "exit 1")
	env.HeddleFails(b, 1, []string{"NODE --port"}, "trace", "203.0.113.9", "n3")

	// Route the replies to one client through a second interface.
	c := env.ClientConn("tcp", b.Addr(), 8080)
	c.From = netip.MustParseAddrPort("198.51.100.9:0")
	env.Sh(b, fmt.Sprintf(`set -e; ip link add side link eth0 type macvlan; ip link set side arp off up
		ip neigh add %s lladdr %s dev side; ip route add %[1]s dev side`, c.From.Addr(), env.MACOf(env.Client)))
	defer env.Sh(b, "ip link del side; sysctl -qw net.ipv4.conf.eth0.rp_filter=0")
	env.Sh(b, "sysctl -qw net.ipv4.conf.eth0.rp_filter=1")
	const fix = "sysctl -w net/ipv4/conf/eth0/rp_filter=2"
	checkTraceOutput(env, c.From.Addr(), "rp_filter on n3: strict on eth0", fix)
	env.Sh(b, fix)
	if _, seen, err := c.Request(); seen != c.From.Addr().String() {
		env.T.Errorf("with asymmetric routes the backend sees %q: %v", seen, err)
	}
}

func listenIn(env harness.IngressEnv, h *lab.Host, workload string) (l net.Listener) {
	env.T.Helper()
	env.Must(lab.InNetNS(harness.NetnsPath(h, workload), func() (err error) { l, err = net.Listen("tcp", ":80"); return err }))
	env.T.Cleanup(func() { l.Close() })
	return l
}

func healthChecksUseProxyProtocol(env harness.IngressEnv) {
	m := env.Host(1)
	env.Heddle(m, "service", "create", "edge", "--network", "net", "--port", "80", "--publish", "8082:80", "--health", "http:/")
	env.Heddle(m, "attach", "strict", "--network", "net", "--service", "edge")
	l := listenIn(env, m, "strict")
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
	env.AwaitBackendState(m, "edge", "n1", "strict", "starting", "GET /: 400")
	env.Heddle(m, "service", "update", "edge", "--proxy-protocol")
	env.AwaitBackendState(m, "edge", "n1", "strict", "used", "")
}

// replaceUnderLoad replaces all backends and drains a node while 200 clients open one connection
// after another to two nodes. No request may fail, and none is retried.
func replaceUnderLoad(env harness.IngressEnv) {
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "service", "create", "roll", "--network", "net", "--port", "80", "--publish", "8083:80", "--health", "tcp", "--health-timeout", "10s")
	addBackend := func(h *lab.Host, name string) {
		env.StartEchoBackend(h, name, "--network", "net", "--service", "roll")
		awaitShare(env, name, 1, 100, env.ClientConn("tcp", a.Addr(), 8083), env.ClientConn("tcp", b.Addr(), 8083))
	}
	addBackend(m, "old1")
	addBackend(a, "old2")
	ctx, stop := context.WithCancel(env.T.Context())
	var all sync.WaitGroup
	var sent atomic.Int64
	defer func() { stop(); all.Wait(); env.T.Log(sent.Load(), "requests") }()
	session := func(c harness.ConnSpec, requests int) error {
		conn, err := c.Dial()
		if err != nil {
			return err
		}
		defer conn.Close()
		for ; requests > 0 && err == nil; requests-- {
			time.Sleep(100 * time.Millisecond) // think time
			_, _, err = harness.RequestOn(conn)
			sent.Add(1)
		}
		return err
	}
	for i := range 200 {
		all.Go(func() {
			for c := env.ClientConn("tcp", env.Workers()[i%2].Addr(), 8083); ctx.Err() == nil; {
				if err := session(c, 3+i%7); err != nil {
					env.T.Errorf("%s: %v", c, err)
					return
				}
			}
		})
	}
	addBackend(b, "new1")
	env.Heddle(m, "detach", "old1")
	addBackend(m, "new2")
	env.Heddle(m, "node", "update", a.Name(), "--availability", "drain")
	awaitShare(env, "old2", 0, 0, env.ClientConn("tcp", a.Addr(), 8083))
	env.Heddle(a, "detach", "old2")
	awaitShare(env, "new1", 30, 70, env.ClientConn("tcp", a.Addr(), 8083))
}
