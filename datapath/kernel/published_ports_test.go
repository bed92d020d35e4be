package kernel

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// inNetns runs fn in a namespace and returns its result.
func inNetns[T any](t testing.TB, path string, fn func() (T, error)) (v T, err error) {
	t.Helper()
	f, err := netns.Open(path, 0)
	must(t, err)
	defer f.Close()
	err = netns.Do(f, func() (err error) { v, err = fn(); return err })
	return v, err
}

// serveIdentity serves a TCP and UDP port in a namespace. It replies with name and the client's
// address.
func serveIdentity(t testing.TB, path, name string, port uint16) {
	t.Helper()
	l, err := inNetns(t, path, func() (net.Listener, error) { return net.Listen("tcp", fmt.Sprintf(":%d", port)) })
	must(t, err)
	p, err := inNetns(t, path, func() (net.PacketConn, error) { return net.ListenPacket("udp", fmt.Sprintf(":%d", port)) })
	must(t, err)
	var mu sync.Mutex
	var open []net.Conn
	var each sync.WaitGroup
	each.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			open = append(open, c)
			mu.Unlock()
			each.Go(func() { // until either side closes the connection
				b := make([]byte, 100)
				for {
					if _, err := c.Read(b); err != nil {
						return
					}
					fmt.Fprintf(c, "%s %s", name, c.RemoteAddr())
				}
			})
		}
	})
	each.Go(func() {
		for b := make([]byte, 100); ; {
			_, from, err := p.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = p.WriteTo(fmt.Appendf(nil, "%s %s", name, from), from)
		}
	})
	t.Cleanup(func() {
		l.Close()
		p.Close()
		mu.Lock()
		for _, c := range open {
			c.Close()
		}
		mu.Unlock()
		each.Wait()
	})
}

// identityClient is a TCP or UDP client of serveIdentity.
type identityClient struct{ net.Conn }

// replyTimeout returns how long to wait for a reply that should or should not arrive.
func replyTimeout(expected bool) time.Duration {
	if expected {
		return testenv.Timeout
	}
	return time.Second
}

// dialFrom opens a connection that should succeed.
func dialFrom(t testing.TB, path, proto, to string) (identityClient, error) {
	t.Helper()
	return dialWithin(t, testenv.Timeout, path, proto, to)
}

func dialWithin(t testing.TB, timeout time.Duration, path, proto, to string) (identityClient, error) {
	t.Helper()
	c, err := inNetns(t, path, func() (net.Conn, error) { return net.DialTimeout(proto, to, timeout) })
	if err != nil {
		return identityClient{}, err
	}
	t.Cleanup(func() { c.Close() })
	return identityClient{c}, nil
}

// request returns the server's name and the client address that it saw.
func (a identityClient) request() (name string, seen netip.Addr, err error) {
	return a.requestWithin(testenv.Timeout)
}

func (a identityClient) requestWithin(timeout time.Duration) (name string, seen netip.Addr, err error) {
	if _, err := a.Write([]byte("who?")); err != nil {
		return "", seen, err
	}
	_ = a.SetReadDeadline(time.Now().Add(timeout))
	b := make([]byte, 100)
	n, err := a.Read(b)
	if err != nil && err != io.EOF {
		return "", seen, err
	}
	name, from, _ := strings.Cut(string(b[:n]), " ")
	at, err := netip.ParseAddrPort(from)
	return name, at.Addr().Unmap(), err
}

// requestFrom makes a request that should succeed.
func requestFrom(t testing.TB, path, proto, to string) (name string, seen netip.Addr, err error) {
	t.Helper()
	return requestWithin(t, testenv.Timeout, path, proto, to)
}

func requestWithin(t testing.TB, timeout time.Duration, path, proto, to string) (name string, seen netip.Addr, err error) {
	t.Helper()
	a, err := dialWithin(t, timeout, path, proto, to)
	if err != nil {
		return "", seen, err
	}
	return a.requestWithin(timeout)
}

// newPublishingNode returns a node with two workloads that serve port 80, and the namespace of an
// external client.
func newPublishingNode(t *testing.T) (n *node, client string, w1, w2 datapath.NS) {
	t.Helper()
	hosts := newUnderlayHosts(t, 2)
	n = startNode(t, hosts[0], datapathtest.Overlay{ID: "n1", VNI: datapathtest.MinVNI + 1, Local: vtep(0)})
	client = hosts[1].lab.Path("host")
	for i, path := range []string{hostPath(n.host), client} {
		ip(t, path, "addr", "add", fmt.Sprintf("2001:db8::%d/64", i+1), "dev", "eth0", "nodad")
		ip(t, path, "link", "set", "lo", "up")
	}
	w1, w2 = n.Workload(t, "w1"), n.Workload(t, "w2")
	n.o.Endpoints = []datapathtest.Endpoint{{N: 1, NS: w1}, {N: 2, NS: w2}}
	for name, w := range map[string]datapath.NS{"w1": w1, "w2": w2} {
		ip(t, w.Path, "link", "set", "lo", "up")
		serveIdentity(t, w.Path, name, 80)
	}
	return n, client, w1, w2
}

func (n *node) publish(t *testing.T, ports ...datapathtest.Published) datapath.Config {
	t.Helper()
	c := n.o.Publish(ports...)
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "publish", "endpoint1", "endpoint2"))
	return c
}

// withOwnPorts returns c with a copy of its published ports, because a Config that was set must not
// be modified.
func withOwnPorts(c datapath.Config) datapath.Config {
	datapathtest.EditTables(&c, func(p *datapath.PublishedPorts) {
		w := &p.Workloads
		w.Ports = slices.Clone(w.Ports)
		for j := range w.Ports {
			w.Ports[j].To = slices.Clone(w.Ports[j].To)
		}
	})
	return c
}

// networkPorts returns the workload ports in the network's namespace, which c shares.
func networkPorts(c datapath.Config) []datapath.PortForward {
	return datapath.TablesOf[datapath.PublishedPorts](&c)[0].Workloads.Ports
}

// A published port is reachable from outside, with the source IP preserved; from the host, on any
// of its addresses; and from workloads, including its own backend.
func TestPublishedPorts(t *testing.T) {
	n, client, w1, w2 := newPublishingNode(t)
	host := hostPath(n.host)
	c := n.publish(t, datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}}, datapathtest.Published{Proto: "udp", Port: 8080, Target: 80, Endpoints: []int{1}},
		datapathtest.Published{Proto: "tcp", At: vtep(0), Port: 8081, Target: 80, Endpoints: []int{2}, ForceSNAT: true})
	if ops := n.pendingOps(t, &c); len(ops) != 0 {
		t.Fatalf("operations remain: %v", ops)
	}
	for _, tt := range []struct{ what, from, to, seen string }{
		{"from outside", client, "10.99.0.1:8080", "10.99.0.2"},
		{"from outside, IPv6", client, "[2001:db8::1]:8080", "2001:db8::2"},
		{"from the host", host, "10.99.0.1:8080", "10.99.0.1"},
		{"from the host, IPv6", host, "[2001:db8::1]:8080", "2001:db8::1"},
		{"from the host's loopback", host, "127.0.0.1:8080", "169.254.128.0"},
		{"from the host's loopback, IPv6", host, "[::1]:8080", "fd68::"},
		{"from a workload", w2.Path, "10.99.0.1:8080", "169.254.128.0"},
		{"from a workload, IPv6", w2.Path, "[2001:db8::1]:8080", "fd68::"},
		{"from itself", w1.Path, "10.99.0.1:8080", "169.254.128.0"},
	} {
		for _, proto := range []string{"tcp", "udp"} {
			name, seen, err := requestFrom(t, tt.from, proto, tt.to)
			if err != nil || name != "w1" || seen.String() != tt.seen {
				t.Errorf("%s over %s: got backend %s, source %s, %v; want w1, source %s", tt.what, proto, name, seen, err, tt.seen)
			}
		}
	}
	if name, seen, err := requestFrom(t, client, "tcp", "10.99.0.1:8081"); err != nil || name != "w2" || seen.String() != "10.64.255.254" {
		t.Errorf("workload with another return path: got backend %s, source %s, %v", name, seen, err)
	}
	for _, to := range []string{"10.99.0.1:80", "10.99.0.1:8082", "[2001:db8::1]:8081", "127.0.0.1:8081"} {
		if name, _, err := requestWithin(t, time.Second, host, "tcp", to); err == nil {
			t.Errorf("unexpected reply from %s at %s", name, to)
		}
	}
}

// A port range takes one rule regardless of its size, and maps the ports in order.
func TestPublishedRanges(t *testing.T) {
	n, client, _, _ := newPublishingNode(t)
	c := n.publish(t, datapathtest.Published{Proto: "tcp", Port: 20000, Target: 20000, Count: 40000, Endpoints: []int{1}},
		datapathtest.Published{Proto: "udp", Port: 8000, Target: 1, Count: 10000, Endpoints: []int{1, 2}},
		datapathtest.Published{Proto: "udp", At: vtep(0), Port: 20000, Target: 1, Count: 100, Endpoints: []int{2}})
	if ops := n.pendingOps(t, &c); len(ops) != 0 {
		t.Fatalf("operations remain: %v", ops)
	}
	for _, ns := range []string{hostPath(n.host), n.dir.Path("heddle-n1")} {
		rules := run(t, ns, "nft", "-t", "list", "table", "inet", "heddle-publish")
		if got := strings.Count(rules, " dnat "); got != 5 { // three ranges, two of them in both families
			t.Errorf("%d DNAT rules in %s, want 5", got, ns)
		}
	}
	for _, tt := range []struct {
		proto, to string
		by        string // any one of these
	}{
		{"udp", "10.99.0.1:8079", "w1 w2"},
		{"udp", "[2001:db8::1]:8079", "w1 w2"},
		{"udp", "127.0.0.1:8079", "w1 w2"},
		{"udp", "10.99.0.1:20079", "w2"},
		{"udp", "10.99.0.1:8080", ""},
		{"udp", "10.99.0.1:7999", ""},
		{"udp", "10.99.0.1:18000", ""},
		{"udp", "[2001:db8::1]:20079", ""},
		{"tcp", "10.99.0.1:8079", ""},
	} {
		from := client
		if strings.HasPrefix(tt.to, "127.") {
			from = hostPath(n.host)
		}
		name, _, err := requestWithin(t, replyTimeout(tt.by != ""), from, tt.proto, tt.to)
		if !strings.Contains(tt.by, name) || (err != nil) != (tt.by == "") {
			t.Errorf("%s %s: got backend %q, %v; want %q", tt.proto, tt.to, name, err, tt.by)
		}
	}
	serveIdentity(t, n.o.Endpoints[0].NS.Path, "last", 59999)
	if name, _, err := requestFrom(t, client, "tcp", "10.99.0.1:59999"); err != nil || name != "last" {
		t.Errorf("last port of a range: got backend %q, %v", name, err)
	}

	a, err := dialFrom(t, client, "udp", "10.99.0.1:8079")
	must(t, err)
	before, _, err := a.request()
	must(t, err)
	c = withOwnPorts(c)
	networkPorts(c)[0].Count-- // changing another range must not affect this flow
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "publish"))
	if after, _, err := a.request(); err != nil || after != before {
		t.Errorf("a flow to %s moved to %q, %v", before, after, err)
	}
}

// rawSCTP returns a raw socket for SCTP packets, so that the kernel does not need SCTP support.
func rawSCTP(t *testing.T, path string) *net.IPConn {
	t.Helper()
	c, err := inNetns(t, path, func() (*net.IPConn, error) { return net.ListenIP("ip4:132", nil) })
	must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// sctpPacket returns a packet with a single chunk (RFC 9260, section 3).
func sctpPacket(from, to uint16, tag uint32, chunk ...byte) []byte {
	b := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, from), to)
	b = append(binary.BigEndian.AppendUint32(b, tag), 0, 0, 0, 0)
	b = append(b, chunk...)
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// An SCTP port is independent of the TCP and UDP ports with the same number, and replies reach the
// client.
func TestPublishedSCTP(t *testing.T) {
	n, client, w1, _ := newPublishingNode(t)
	n.publish(t, datapathtest.Published{Proto: "sctp", Port: 3868, Target: 80, Endpoints: []int{1}}, datapathtest.Published{Proto: "tcp", Port: 3868, Target: 80, Endpoints: []int{2}})
	server, clientConn := rawSCTP(t, w1.Path), rawSCTP(t, client)
	begin := []byte{1, 0, 0, 20, 0, 0, 0, 7, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1} // INIT
	_, err := clientConn.WriteTo(sctpPacket(5000, 3868, 0, begin...), &net.IPAddr{IP: net.IPv4(10, 99, 0, 1)})
	must(t, err)
	receive := func(c *net.IPConn, from, to uint16) net.Addr {
		t.Helper()
		must(t, c.SetReadDeadline(time.Now().Add(testenv.Timeout)))
		b := make([]byte, 1500)
		size, src, err := c.ReadFrom(b)
		must(t, err)
		if srcPort := binary.BigEndian.Uint16(b); size < 12 || srcPort != from || binary.BigEndian.Uint16(b[2:]) != to {
			t.Fatalf("%x from %s, want ports %d and %d", b[:size], src, from, to)
		}
		return src
	}
	src := receive(server, 5000, 80)
	if src.String() != "10.99.0.2" {
		t.Errorf("the workload got unexpected source %s", src)
	}
	answer := slices.Concat([]byte{2}, begin[1:]) // INIT ACK
	_, err = server.WriteTo(sctpPacket(80, 5000, 7, answer...), src)
	must(t, err)
	if src := receive(clientConn, 3868, 5000); src.String() != "10.99.0.1" {
		t.Errorf("the reply came from %s", src)
	}
	if name, _, err := requestFrom(t, client, "tcp", "10.99.0.1:3868"); err != nil || name != "w2" {
		t.Errorf("TCP port with the same number: got backend %q, %v", name, err)
	}
}

// A host process keeps a port that it listens on, for both external and local clients, even if a
// service publishes it. On other addresses the service gets the port.
func TestHostKeepsItsPorts(t *testing.T) {
	n, client, _, _ := newPublishingNode(t)
	host := hostPath(n.host)
	serveIdentity(t, host, "host", 8080)
	c := n.o.Publish(datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}}, datapathtest.Published{Proto: "udp", Port: 8000, Target: 1, Count: 100, Endpoints: []int{1}})
	datapathtest.EditTables(&c, func(p *datapath.PublishedPorts) { p.Services, p.Workloads = p.Workloads, datapath.PortForwards{} })
	datapathtest.EditTable(&c, datapath.NS{}, func(p *datapath.PublishedPorts) {
		p.Services.Reserved = []datapath.Port{{Proto: "tcp", Port: 8080}, {Proto: "udp", Port: 8079, At: netip.MustParseAddr("127.0.0.1")}}
	})
	set := func() { must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "publish")) }
	set()
	if ops := n.pendingOps(t, &c); len(ops) != 0 {
		t.Fatalf("operations remain: %v", ops)
	}
	answered := func(from, proto, to, want string) {
		t.Helper()
		if name, _, err := requestWithin(t, replyTimeout(want != ""), from, proto, to); name != want || (err != nil) != (want == "") {
			t.Errorf("%s %s: got backend %q, %v; want %q", proto, to, name, err, want)
		}
	}
	answered(client, "tcp", "10.99.0.1:8080", "host")
	answered(client, "tcp", "[2001:db8::1]:8080", "host")
	answered(host, "tcp", "127.0.0.1:8080", "host")
	answered(client, "udp", "10.99.0.1:8079", "w1")
	answered(host, "udp", "10.99.0.1:8079", "w1")
	answered(host, "udp", "127.0.0.1:8079", "")
	c = withOwnPorts(c)
	datapathtest.EditTable(&c, datapath.NS{}, func(p *datapath.PublishedPorts) {
		p.Services.Reserved = nil
	})
	set()
	answered(client, "tcp", "10.99.0.1:8080", "w1")
	answered(host, "udp", "127.0.0.1:8079", "w1")
}

// New flows go to all backends. When a backend is removed, its UDP flows move and its TCP
// connections end; while it is only draining, they continue. Other flows are unaffected. A flow
// that began before the port was published is forwarded too, and none is after it is unpublished.
func TestFlowsFollowPublishedPorts(t *testing.T) {
	n, client, _, _ := newPublishingNode(t)
	portsWith := func(backends ...int) []datapathtest.Published {
		return []datapathtest.Published{{Proto: "tcp", Port: 8080, Target: 80, Endpoints: backends}, {Proto: "udp", Port: 8080, Target: 80, Endpoints: backends}}
	}
	n.publish(t)
	early, err := dialFrom(t, client, "udp", "10.99.0.1:8080")
	must(t, err)
	if name, _, err := early.requestWithin(time.Second); err == nil {
		t.Fatalf("%s replied on an unpublished port", name)
	}
	c := n.publish(t, portsWith(1, 2)...)

	open := map[string]map[string]identityClient{"tcp": {}, "udp": {}} // one to each backend
	for proto, by := range open {
		for range 100 {
			a, err := dialFrom(t, client, proto, "10.99.0.1:8080")
			must(t, err)
			name, _, err := a.request()
			must(t, err)
			if by[name] = a; len(by) == 2 {
				break
			}
		}
		if len(by) != 2 {
			t.Fatalf("all 100 %s flows went to one backend", proto)
		}
	}
	answers := func(when, proto, was, want string) {
		t.Helper()
		name, _, err := open[proto][was].requestWithin(replyTimeout(want != ""))
		for i := 0; err != nil && want != "" && i < 2; i++ { // a datagram may be lost
			name, _, err = open[proto][was].request()
		}
		if name != want || (err != nil) != (want == "") {
			t.Errorf("%s: %s flow to %s: got backend %q, %v; want %q", when, proto, was, name, err, want)
		}
	}
	if name, _, err := early.request(); err != nil {
		t.Errorf("the flow from before the port was published: %s, %v", name, err)
	}

	c = withOwnPorts(c)
	for i := range networkPorts(c) { // drain the second backend
		networkPorts(c)[i].To[1].Draining = true
	}
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "publish"))
	for proto := range open {
		answers("while w2 drains", proto, "w1", "w1")
		answers("while w2 drains", proto, "w2", "w2")
		for range 20 {
			if name, _, err := requestFrom(t, client, proto, "10.99.0.1:8080"); err != nil || name != "w1" {
				t.Fatalf("new %s flow: got backend %q, %v", proto, name, err)
			}
		}
	}

	n.publish(t, portsWith(1)...)
	answers("after w2 is removed", "udp", "w2", "w1")
	answers("after w2 is removed", "tcp", "w2", "")
	for proto := range open {
		answers("after w2 is removed", proto, "w1", "w1")
	}

	n.publish(t)
	answers("when the port is closed", "udp", "w1", "")
	answers("when the port is closed", "tcp", "w1", "")
}

// A backend gets a SNAT when its default route moves away. Only the flows whose replies would follow that
// route lose their entries.
func TestUDPFlowsFollowNewSNAT(t *testing.T) {
	n, client, w1, _ := newPublishingNode(t)
	direct := n.publish(t,
		datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}},
		datapathtest.Published{Proto: "udp", Port: 8080, Target: 80, Endpoints: []int{1}},
		datapathtest.Published{Proto: "udp", Port: 8081, Target: 81, Endpoints: []int{1}},
		datapathtest.Published{Proto: "udp", Port: 8082, Target: 80, Endpoints: []int{2}})
	families := []struct{ host, backend, gateway netip.Addr }{
		{vtep(0), datapathtest.Endpoint{N: 1}.IPv4(), netip.MustParseAddr("10.64.255.254")},
		{netip.MustParseAddr("2001:db8::1"), datapathtest.Endpoint{N: 1}.IPv6(), netip.MustParseAddr("fd00:64::ffff")},
	}
	moved := withOwnPorts(direct)
	datapathtest.EditTables(&moved, func(p *datapath.PublishedPorts) {
		for _, f := range families {
			if p.NS != hostNS {
				p.Workloads.Sources = append(p.Workloads.Sources, datapath.SNAT{Backend: f.backend, Source: f.gateway, NS: w1})
			}
		}
	})

	var checks []func(when string, hasMoved bool)
	for _, f := range families {
		dial := func(proto string, port uint16) (identityClient, netip.AddrPort) {
			c, err := dialFrom(t, client, proto, netip.AddrPortFrom(f.host, port).String())
			must(t, err)
			return c, netip.MustParseAddrPort(c.LocalAddr().String())
		}
		udp, from := dial("udp", 8080)
		tcp, _ := dial("tcp", 8080)
		other, _ := dial("udp", 8082)
		caller, callerAt := dial("udp", 8081)
		connected, err := inNetns(t, w1.Path, func() (*net.UDPConn, error) {
			return net.DialUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(f.backend, 81)), net.UDPAddrFromAddrPort(callerAt))
		})
		must(t, err)
		defer connected.Close()

		checks = append(checks, func(when string, hasMoved bool) {
			wants := map[identityClient]netip.Addr{udp: from.Addr(), tcp: from.Addr(), other: from.Addr()}
			if hasMoved {
				wants[udp] = f.gateway
			}
			for c, want := range wants {
				if _, seen, err := c.request(); seen != want {
					t.Errorf("%s: %s to %s comes from %s, %v; want %s", when, c.RemoteAddr().Network(), c.RemoteAddr(), seen, err, want)
				}
			}
			_, err := caller.Write([]byte("?"))
			must(t, err)
			must(t, connected.SetReadDeadline(time.Now().Add(testenv.Timeout)))
			if _, err := connected.Read(make([]byte, 1)); err != nil {
				t.Errorf("%s: the socket that is connected to %s: %v", when, callerAt, err)
			}
		})
	}

	// The other backend's flows would look the same with new entries.
	netfilter, err := inNetns(t, n.dir.Path("heddle-n1"), func() (*netlink.Conn, error) { return netlink.Dial(unix.NETLINK_NETFILTER) })
	must(t, err)
	defer netfilter.Close()
	for _, check := range checks {
		check("at first", false)
	}
	for i, c := range []datapath.Config{moved, direct} {
		must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "publish"))
		kept, err := conntrack.List(netfilter, n.o.NS(), func(f conntrack.Flow) bool { return f.Frontend.Port == 8082 })
		if len(kept) != len(families) {
			t.Errorf("the other backend has %d entries, %v; want %d", len(kept), err, len(families))
		}
		for _, check := range checks {
			check([]string{"after the move", "after the return"}[i], true)
		}
	}
}

// A restart leaves the existing rules alone, including those for backends that the daemon does not
// know yet.
func TestPublishedPortsAreAdopted(t *testing.T) {
	n, client, _, _ := newPublishingNode(t)
	port := datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}}
	c := n.o.Publish(port)
	datapathtest.EditTables(&c, func(p *datapath.PublishedPorts) { p.Services, p.Workloads = p.Workloads, datapath.PortForwards{} })
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "publish"))
	a, err := dialFrom(t, client, "tcp", "10.99.0.1:8080")
	must(t, err)
	n.stop()
	rules := func() string {
		return run(t, hostPath(n.host), "nft", "-a", "list", "ruleset") + run(t, n.dir.Path("heddle-n1"), "nft", "-a", "list", "ruleset")
	}
	before := rules()

	n.Close()
	again := &host{New(Config{Host: hostPath(n.host), Netns: n.dir}), n.dir, n.lab}
	t.Cleanup(again.Close)
	n = startNode(t, again, n.o)
	partial := n.o.Publish(port)
	datapathtest.EditTables(&partial, func(p *datapath.PublishedPorts) {
		p.Services, p.Workloads = p.Workloads, datapath.PortForwards{}
		for _, forward := range p.Services.Ports {
			for i := range forward.To {
				forward.To[i].Draining, forward.To[i].Kept = p.NS != hostNS, p.NS != hostNS
			}
		}
	})
	for _, c := range []datapath.Config{partial, c} {
		must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "publish"))
		if after := rules(); after != before {
			t.Errorf("a restart changed\n%s\nto\n%s", before, after)
		}
		if name, _, err := a.request(); err != nil || name != "w1" {
			t.Errorf("existing connection: got backend %q, %v", name, err)
		}
	}
}

// A draining backend has no rule, so its removal during a restart leaves the tables as they are.
func TestStaleFlowsEndAfterRestart(t *testing.T) {
	n, client, _, _ := newPublishingNode(t)
	portTo := func(backends ...int) datapathtest.Published {
		return datapathtest.Published{Proto: "udp", Port: 8080, Target: 80, Endpoints: backends}
	}
	n.publish(t, portTo(2))
	flow, err := dialFrom(t, client, "udp", "10.99.0.1:8080")
	must(t, err)
	wantBackend := func(want string) {
		t.Helper()
		if name, _, err := flow.request(); name != want {
			t.Fatalf("got backend %q, %v; want %s", name, err, want)
		}
	}
	wantBackend("w2")

	draining := withOwnPorts(n.publish(t, portTo(1, 2)))
	for _, port := range networkPorts(draining) {
		port.To[1].Draining = true
	}
	must(t, n.loop.Wait(t.Context(), n.loop.Set(draining), "n1", "publish"))
	wantBackend("w2")

	n.stop()
	n.Close()
	again := &host{New(Config{Host: hostPath(n.host), Netns: n.dir}), n.dir, n.lab}
	t.Cleanup(again.Close)
	n = startNode(t, again, n.o)
	n.publish(t, portTo(1))
	if ops := n.loop.Status().Ops; ops != 0 {
		t.Errorf("the restart applied %d operations, so it did not adopt the tables", ops)
	}
	wantBackend("w1")
}

// An uplink gives no access to the host's loopback or to another network's uplink.
func TestUplinksAreIsolated(t *testing.T) {
	n, client, w1, _ := newPublishingNode(t)
	n.publish(t, datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}})
	host, ns := hostPath(n.host), n.dir.Path("heddle-n1")
	serveIdentity(t, host, "host", 7777)
	if name, _, err := requestFrom(t, host, "tcp", "127.0.0.1:7777"); err != nil || name != "host" {
		t.Fatalf("unexpected reply: %q, %v", name, err)
	}
	ip(t, ns, "route", "add", "127.0.0.0/8", "via", "169.254.128.0", "table", "77")
	ip(t, ns, "rule", "add", "pref", "0", "to", "127.0.0.0/8", "lookup", "77")
	ip(t, ns, "route", "add", "127.0.0.1/32", "via", "169.254.128.0")
	for _, path := range []string{ns, w1.Path} {
		c, err := inNetns(t, path, func() (net.Conn, error) { return net.Dial("udp", "127.0.0.1:7777") })
		if err == nil {
			a := identityClient{c}
			if name, _, err := a.requestWithin(time.Second); err == nil && name == "host" {
				t.Errorf("the host's loopback is reachable from %s", path)
			}
			c.Close()
		}
	}
	// Only the published port is open to external clients and workloads, not the uplink address
	// that it is forwarded to.
	ip(t, client, "route", "add", "169.254.128.0/17", "via", "10.99.0.1")
	for _, from := range []string{client, w1.Path} {
		if name, _, err := requestWithin(t, time.Second, from, "tcp", "169.254.128.1:8080"); err == nil {
			t.Errorf("%s replied at the uplink's own address", name)
		}
	}
}
