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
	s := startSite(t, "")
	m := s.Host(1)
	s.ok(m, "network", "create", "net", "--ipv6", "--subnet", "10.30.0.0/24")
	s.ok(m, "service", "create", "shop", "--network", "net", "--vip", shopVIP.Addr().String(), "--port", "80,80/udp",
		"--publish", "8080:80", "--publish", "8080:80/udp")
	s.sh(s.client, "ip route add local 198.51.100.0/24 dev lo")
	for _, h := range s.nodes() {
		s.sh(h, "ip route add 198.51.100.0/24 via "+s.client.Addr().String())
		s.ok(h, "attach", "at-"+h.Name(), "--network", "net")
	}
	s.shopBackend(m, "web1")
	s.shopBackend(s.Host(2), "web2")
	s.sees(true, s.calls(8080, s.nodes()...)...)

	s.step("hide the client", func(s site) {
		calls := s.calls(8080, s.Host(3))
		still := s.standing(calls...)
		s.set("--hide-client")
		s.sees(false, calls...)
		s.traced(s.client.Addr(), "sees 247.104.0.")
		still("hidden")
		s.set("--hide-client=false")
		s.sees(true, calls...)
	})
	s.step("prefer", site.prefersNearBackends)
	s.step("weights and slow start", site.sharesByWeight)
	s.step("affinity", site.clientsKeepTheirBackend)
	s.step("allow-from", site.enforcesAllowlist)
	s.step("trace", site.traceFromOutside)
	s.step("PROXY protocol", site.healthChecksUseProxyProtocol)
	s.step("rolling replacement", site.replaceUnderLoad)
}

var shopVIP = netip.MustParseAddrPort("10.30.0.200:80")

func (s site) shopBackend(h *lab.Host, name string) {
	s.t.Helper()
	s.backend(h, name, "--network", "net", "--service", "shop")
}

func (s site) set(flags ...string) {
	s.t.Helper()
	s.ok(s.Host(1), append([]string{"service", "update", "shop"}, flags...)...)
}

// pathsThrough returns the connections that a node load-balances: to its published port, and from
// its workload to the virtual IP.
func (s site) pathsThrough(h *lab.Host) []siteCall {
	ns := netOf(h, "at-"+h.Name())
	return []siteCall{s.call("tcp", h.Addr(), 8080), {ns: ns, proto: "tcp", to: shopVIP}, {ns: ns, proto: "udp", to: shopVIP}}
}

// awaitShare waits until a backend receives between least and most of 100 connections, for each of
// calls.
func (s site) awaitShare(backend string, least, most int, calls ...siteCall) {
	s.t.Helper()
	for _, c := range calls {
		s.soon(testenv.Timeout, fmt.Sprintf("%s gets %d to %d connections over %s", backend, least, most, c), func(context.Context) error {
			got, err := c.spread(100)
			if err == nil && (got[backend] < least || got[backend] > most) {
				err = fmt.Errorf("got %v", got)
			}
			return err
		})
	}
}

// spread opens n connections and returns how many each backend received.
func (c siteCall) spread(n int) (map[string]int, error) {
	got := map[string]int{}
	for range n {
		by, _, err := c.ask()
		if err != nil {
			return nil, err
		}
		got[by]++
	}
	return got, nil
}

func (s site) prefersNearBackends() {
	m, a, b := s.Host(1), s.Host(2), s.Host(3)
	s.set("--prefer", "local")
	s.awaitShare("web2", 100, 100, s.pathsThrough(a)...)
	s.awaitShare("web2", 30, 70, s.pathsThrough(b)...)
	still := s.standing(s.calls(8080, a)...)
	s.ok(m, "node", "update", a.Name(), "--availability", "drain")
	s.awaitShare("web1", 100, 100, s.pathsThrough(a)...)
	still("on a drained node")
	s.ok(m, "node", "update", a.Name(), "--availability", "active", "--label-add", "zone=east")
	s.set("--prefer", "zone")
	s.ok(m, "node", "update", b.Name(), "--label-add", "zone=east")
	s.awaitShare("web2", 100, 100, s.pathsThrough(b)...)
	s.set("--prefer", "none")
}

func (s site) sharesByWeight() {
	b := s.Host(3)
	s.set("--weight", "web1=9")
	s.awaitShare("web1", 82, 97, s.pathsThrough(b)...)
	s.set("--slow-start", "9s", "--weight", "web1=1,web3=2")
	s.must(b.StopDaemon()) // backends that exist when the daemon starts skip slow start
	s.must(b.StartDaemon())
	s.behind(b, "shop", "n2", "web2", "used", "")
	s.awaitShare("web1", 35, 65, s.pathsThrough(b)...)
	s.shopBackend(b, "web3")
	s.awaitShare("web3", 1, 25, s.pathsThrough(b)[0])
	s.awaitShare("web3", 45, 70, s.pathsThrough(b)...)
	s.set("--slow-start", "0", "--weight", "web3=1")
	s.ok(b, "detach", "web3", "--grace", "0")
}

func (s site) clientsKeepTheirBackend() {
	b := s.Host(3)
	s.shopBackend(b, "web3")
	s.set("--affinity", "client")
	s.refused(b, 1, []string{"--affinity", "--prefer"}, "service", "update", "shop", "--prefer", "local")
	agreed := func() (of map[byte]string) {
		s.must(eventually(s.t.Context(), testenv.Timeout, func(context.Context) error {
			of = map[byte]string{}
			for client := byte(1); client <= 90; client++ {
				for i, h := range s.nodes() {
					c := s.call([]string{"tcp", "udp"}[i%2], h.Addr(), 8080)
					c.from = netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 51, 100, client}), 0)
					by, _, err := c.ask()
					if err != nil || i > 0 && by != of[client] {
						return fmt.Errorf("%s reached %s, but over %s it reached %s: %v", c.from, of[client], c, by, err)
					}
					of[client] = by
				}
			}
			return nil
		}))
		return of
	}
	before := agreed()
	for _, c := range append(s.pathsThrough(b), s.call("tcp", b.Addr6(), 8080)) {
		// A reused UDP source port may match an old flow, so retry.
		s.soon(testenv.Timeout, "a single backend over "+c.String(), func(context.Context) error {
			if got, err := c.spread(30); len(got) != 1 {
				return fmt.Errorf("got %v: %v", got, err)
			}
			return nil
		})
	}
	s.ok(b, "detach", "web3", "--grace", "0")
	moved := agreed()
	maps.DeleteFunc(moved, func(client byte, by string) bool { return by == before[client] })
	for client := range moved {
		if before[client] != "web3" {
			s.t.Errorf("client %d moved away from %s, which is still active", client, before[client])
		}
	}
	if len(moved) < 15 || len(moved) > 45 {
		s.t.Errorf("removing one of three backends moved %d of 90 clients", len(moved))
	}
	s.set("--affinity", "none")
	s.awaitShare("web1", 30, 70, s.pathsThrough(b)...)
}

func (s site) enforcesAllowlist() {
	b := s.Host(3)
	friend, stranger := s.call("tcp", b.Addr(), 8080), s.calls(8080, b)
	friend.from = netip.MustParseAddrPort("198.51.100.7:0")
	established, err := stranger[0].dial()
	s.must(err)
	defer established.Close()
	s.set("--allow-from", "198.51.100.0/25,255.0.0.0/8")
	s.soon(testenv.Timeout, "an established connection is blocked", func(context.Context) error {
		if _, _, err := askOver(established); err == nil {
			return errors.New("it still works")
		}
		return nil
	})
	var all sync.WaitGroup
	for _, c := range stranger {
		all.Go(func() {
			if by, _, err := c.ask(); err == nil {
				s.t.Errorf("%s should be blocked, but reached %s", c, by)
			}
		})
	}
	all.Wait()
	own := siteCall{ns: netOf(b, ""), proto: "tcp", to: netip.MustParseAddrPort("127.0.0.1:8080")}
	for _, c := range []siteCall{friend, own} {
		_, err = c.spread(5)
		s.must(err)
	}
	counts := func(want string) {
		s.t.Helper()
		if got := s.ok(b, "service", "inspect", "shop", "--format", "{{.AllowCounts.Allowed}} {{ge .AllowCounts.Denied 5}}"); got != want {
			s.t.Errorf("allowlist counters = %q, want %q", got, want)
		}
	}
	counts("5 true")
	s.traced(s.client.Addr(), "allow-from on n3", "--allow-from 198.51.100.0/25,255.0.0.0/8,"+s.client.Addr().String())
	s.set("--allow-from", "::/0")
	s.sees(true, stranger[1])
	counts("6 true")
	s.set("--allow-from", "any")
	s.sees(true, stranger...)
}

// traced fails the test unless the trace from a client to port 8080 on n3 contains all the words.
func (s site) traced(client netip.Addr, words ...string) {
	s.t.Helper()
	output, err := s.Host(1).Output(s.t.Context(), "sh", "-c", fmt.Sprintf("heddle trace %s n3 --port 8080 -v 2>&1; echo exit $?", client))
	s.must(err)
	for _, w := range words {
		if !strings.Contains(output, w) {
			s.t.Errorf("the trace lacks %q:\n%s", w, output)
		}
	}
}

func (s site) traceFromOutside() {
	b := s.Host(3)
	for _, client := range []netip.Addr{s.client.Addr(), s.client.Addr6()} {
		s.traced(client, "sees "+client.String(), "replies leave through n3", "exit 0")
	}
	s.sh(b, "ip route add blackhole 203.0.113.9")
	s.traced(netip.MustParseAddr("203.0.113.9"), "host's route on n3: ", "exit 1")
	s.refused(b, 1, []string{"NODE --port"}, "trace", "203.0.113.9", "n3")

	// Route the replies to one client through a second interface.
	c := s.call("tcp", b.Addr(), 8080)
	c.from = netip.MustParseAddrPort("198.51.100.9:0")
	s.sh(b, fmt.Sprintf(`set -e; ip link add side link eth0 type macvlan; ip link set side arp off up
		ip neigh add %s lladdr %s dev side; ip route add %[1]s dev side`, c.from.Addr(), s.macOf(s.client)))
	defer s.sh(b, "ip link del side; sysctl -qw net.ipv4.conf.eth0.rp_filter=0")
	s.sh(b, "sysctl -qw net.ipv4.conf.eth0.rp_filter=1")
	const fix = "sysctl -w net/ipv4/conf/eth0/rp_filter=2"
	s.traced(c.from.Addr(), "rp_filter on n3: strict on eth0", fix)
	s.sh(b, fix)
	if _, seen, err := c.ask(); seen != c.from.Addr().String() {
		s.t.Errorf("with asymmetric routes the backend sees %q: %v", seen, err)
	}
}

func (s site) listenIn(h *lab.Host, workload string) (l net.Listener) {
	s.t.Helper()
	s.must(lab.InNetNS(netOf(h, workload), func() (err error) { l, err = net.Listen("tcp", ":80"); return err }))
	s.t.Cleanup(func() { l.Close() })
	return l
}

func (s site) healthChecksUseProxyProtocol() {
	m := s.Host(1)
	s.ok(m, "service", "create", "edge", "--network", "net", "--port", "80", "--publish", "8082:80", "--health", "http:/")
	s.ok(m, "attach", "strict", "--network", "net", "--service", "edge")
	l := s.listenIn(m, "strict")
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
	s.behind(m, "edge", "n1", "strict", "starting", "GET /: 400")
	s.ok(m, "service", "update", "edge", "--proxy-protocol")
	s.behind(m, "edge", "n1", "strict", "used", "")
}

// replaceUnderLoad replaces all backends and drains a node while 200 clients open one connection
// after another to two nodes. No request may fail, and none is retried.
func (s site) replaceUnderLoad() {
	m, a, b := s.Host(1), s.Host(2), s.Host(3)
	s.ok(m, "service", "create", "roll", "--network", "net", "--port", "80", "--publish", "8083:80", "--health", "tcp", "--health-timeout", "10s")
	come := func(h *lab.Host, name string) {
		s.backend(h, name, "--network", "net", "--service", "roll")
		s.awaitShare(name, 1, 100, s.call("tcp", a.Addr(), 8083), s.call("tcp", b.Addr(), 8083))
	}
	come(m, "old1")
	come(a, "old2")
	ctx, stop := context.WithCancel(s.t.Context())
	var all sync.WaitGroup
	var asked atomic.Int64
	defer func() { stop(); all.Wait(); s.t.Log(asked.Load(), "requests") }()
	session := func(c siteCall, requests int) error {
		conn, err := c.dial()
		if err != nil {
			return err
		}
		defer conn.Close()
		for ; requests > 0 && err == nil; requests-- {
			time.Sleep(100 * time.Millisecond) // think time
			_, _, err = askOver(conn)
			asked.Add(1)
		}
		return err
	}
	for i := range 200 {
		all.Go(func() {
			for c := s.call("tcp", s.Workers()[i%2].Addr(), 8083); ctx.Err() == nil; {
				if err := session(c, 3+i%7); err != nil {
					s.t.Errorf("%s: %v", c, err)
					return
				}
			}
		})
	}
	come(b, "new1")
	s.ok(m, "detach", "old1")
	come(m, "new2")
	s.ok(m, "node", "update", a.Name(), "--availability", "drain")
	s.awaitShare("old2", 0, 0, s.call("tcp", a.Addr(), 8083))
	s.ok(a, "detach", "old2")
	s.awaitShare("new1", 30, 70, s.call("tcp", a.Addr(), 8083))
}
