package dns

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	msg "github.com/miekg/dns"
	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testServer is a server on the loopback interface, with fake workloads and upstream resolvers.
type testServer struct {
	t      *testing.T
	server *Server
	at     string
	conf   string
	log    bytes.Buffer
	logMu  sync.Mutex
	port   uint16 // of the upstream resolvers
	stop   func()
}

func (ts *testServer) Write(b []byte) (int, error) {
	ts.logMu.Lock()
	defer ts.logMu.Unlock()
	return ts.log.Write(b)
}

func (ts *testServer) logged() string {
	ts.logMu.Lock()
	defer ts.logMu.Unlock()
	return ts.log.String()
}

// newTestServer returns a server with workloads "one" at 127.0.0.11 and "two" at 127.0.0.12. The
// Nth upstream listens on 127.0.1.N.
func newTestServer(t *testing.T, upstreams ...msg.HandlerFunc) *testServer {
	t.Helper()
	ts := &testServer{t: t, conf: filepath.Join(t.TempDir(), "resolv.conf")}
	if err := os.WriteFile(ts.conf, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	servers := &Servers{file: ts.conf}
	ts.server = NewServer(servers, &Counts{}, slog.New(slog.NewTextHandler(ts, nil)))
	b := networkOf(blue, "blue", "127.0.0.0/24", false)
	one, two := localEndpoint("1", blue, "one", "127.0.0.11"), localEndpoint("2", blue, "two", "127.0.0.12")
	one.Namespace, two.Namespace = datapath.NS{Path: "one"}, datapath.NS{Path: "two"}
	ts.server.SetTable((*zone.Table)(nil).Next(zone.Input{Self: "a1", Networks: []zone.Network{b}, Local: []zone.Endpoint{one, two}}))
	c, tcp := listen(t, "127.0.0.1", 0)
	ts.at = c.LocalAddr().String()
	var serving sync.WaitGroup
	serving.Go(func() { ts.server.ServePackets(blue, c.(*net.UDPConn)) })
	serving.Go(func() { ts.server.ServeStreams(blue, tcp) })
	ts.stop = sync.OnceFunc(func() {
		_ = c.SetReadDeadline(time.Unix(1, 0))
		_ = tcp.(*net.TCPListener).SetDeadline(time.Unix(1, 0))
		serving.Wait()
		ts.server.Close()
		c.Close()
		tcp.Close()
	})
	t.Cleanup(ts.stop)
	var conf []string
	for i, h := range upstreams {
		ip := fmt.Sprintf("127.0.1.%d", i+1)
		ts.upstream(ip, h)
		conf = append(conf, "nameserver "+ip)
	}
	servers.port = ts.port
	ts.write(strings.Join(conf, "\n"))
	return ts
}

func (ts *testServer) write(conf string) {
	if err := os.WriteFile(ts.conf, []byte(conf), 0o600); err != nil {
		ts.t.Fatal(err)
	}
}

// listen opens a port for UDP and TCP. Port 0 picks one that is free for both.
func listen(t *testing.T, ip string, port uint16) (net.PacketConn, net.Listener) {
	t.Helper()
	for {
		p, err := net.ListenPacket("udp", fmt.Sprintf("%s:%d", ip, port))
		if err != nil {
			t.Fatal(err)
		}
		tcp, err := net.Listen("tcp", p.LocalAddr().String())
		if err == nil {
			return p, tcp
		}
		p.Close()
		if port != 0 {
			t.Fatal(err)
		}
	}
}

// upstream starts a resolver on ip, using the same port as the other upstreams.
func (ts *testServer) upstream(ip string, h msg.HandlerFunc) {
	p, tcp := listen(ts.t, ip, ts.port)
	ts.port = p.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	for _, s := range []*msg.Server{{PacketConn: p, Handler: h}, {Listener: tcp, Handler: h}} {
		up, down := make(chan struct{}), make(chan struct{})
		s.NotifyStartedFunc = func() { close(up) }
		go func() { defer close(down); _ = s.ActivateAndServe() }()
		<-up
		ts.t.Cleanup(func() { _ = s.Shutdown(); <-down })
	}
}

// query sends a query from a workload's address.
func (ts *testServer) query(from, network, name string, kind uint16) (*msg.Msg, error) {
	c := msg.Client{Net: network, Timeout: 6 * time.Second, Dialer: &net.Dialer{}}
	if ip := net.ParseIP(from); network == "tcp" {
		c.Dialer.LocalAddr = &net.TCPAddr{IP: ip}
	} else {
		c.Dialer.LocalAddr = &net.UDPAddr{IP: ip}
	}
	r, _, err := c.Exchange(new(msg.Msg).SetQuestion(name, kind), ts.at)
	return r, err
}

func (ts *testServer) expect(from, network, name, want string) {
	ts.t.Helper()
	r, err := ts.query(from, network, name, msg.TypeA)
	if err != nil {
		ts.t.Errorf("query from %s for %s over %s: %v", from, name, network, err)
		return
	}
	raw, err := r.Pack()
	if err != nil {
		ts.t.Fatal(err)
	}
	if got := summarize(ts.t, raw, replied); !strings.HasPrefix(got, want) {
		ts.t.Errorf("%s got %s for %s over %s, want %s", from, got, name, network, want)
	}
}

// answerWith returns a handler that replies with an A record.
func answerWith(ip string) msg.HandlerFunc {
	return func(w msg.ResponseWriter, q *msg.Msg) {
		m := new(msg.Msg)
		m.SetReply(q)
		m.Answer = []msg.RR{&msg.A{Hdr: rrHeader(q.Question[0].Name, msg.TypeA, 5), A: net.ParseIP(ip)}}
		_ = w.WriteMsg(m)
	}
}

func failWith(code int) msg.HandlerFunc {
	return func(w msg.ResponseWriter, q *msg.Msg) { _ = w.WriteMsg(new(msg.Msg).SetRcode(q, code)) }
}

// headerOnly returns a handler whose replies omit the question section.
func headerOnly(code int) msg.HandlerFunc {
	return func(w msg.ResponseWriter, q *msg.Msg) {
		_ = w.WriteMsg(&msg.Msg{MsgHdr: msg.MsgHdr{Id: q.Id, Response: true, Rcode: code}})
	}
}

func TestWorkloadsAreAnswered(t *testing.T) {
	ts := newTestServer(t, answerWith("192.0.2.1"))
	for _, network := range []string{"udp", "tcp"} {
		ts.expect("127.0.0.11", network, "two.", "NOERROR A 127.0.0.12")
		ts.expect("127.0.0.11", network, "example.com.", "NOERROR A 192.0.2.1")
		ts.expect("127.0.0.11", network, "nobody.heddle.internal.", "NXDOMAIN")
	}
	c := msg.Client{Timeout: 50 * time.Millisecond, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP("127.0.0.99")}}}
	if r, _, err := c.Exchange(new(msg.Msg).SetQuestion("two.", msg.TypeA), ts.at); err == nil {
		t.Errorf("an unknown client got the reply %s", r)
	}
}

// An empty non-terminal exists even if the upstream returns NXDOMAIN.
func TestEmptyNonTerminalOverridesNXDOMAIN(t *testing.T) {
	ts := newTestServer(t, failWith(msg.RcodeNameError))
	ts.expect("127.0.0.11", "udp", "blue.", "NOERROR")
	ts.expect("127.0.0.11", "udp", "red.", "NXDOMAIN")
}

func TestUpstreamFailover(t *testing.T) {
	noReply := func(msg.ResponseWriter, *msg.Msg) {}
	spoofed := func(w msg.ResponseWriter, q *msg.Msg) {
		m := new(msg.Msg).SetReply(q)
		m.Id++
		_ = w.WriteMsg(m)
		other := new(msg.Msg).SetQuestion("evil.example.", msg.TypeA)
		other.Id = q.Id
		_ = w.WriteMsg(new(msg.Msg).SetReply(other))
		answerWith("192.0.2.5")(w, q)
	}
	for _, tc := range []struct {
		name      string
		upstreams []msg.HandlerFunc
		want      string
	}{
		{"no upstream", nil, "SERVFAIL"},
		{"the first answers", []msg.HandlerFunc{answerWith("192.0.2.1"), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.1"},
		{"the first fails", []msg.HandlerFunc{failWith(msg.RcodeServerFailure), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"the first refuses", []msg.HandlerFunc{failWith(msg.RcodeRefused), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"the first times out", []msg.HandlerFunc{noReply, answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"the first returns NOTIMP", []msg.HandlerFunc{failWith(msg.RcodeNotImplemented), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"the first returns a header-only REFUSED", []msg.HandlerFunc{headerOnly(msg.RcodeRefused), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"all return a header-only REFUSED", []msg.HandlerFunc{headerOnly(msg.RcodeRefused)}, "REFUSED"},
		{"a header-only NOERROR is ignored", []msg.HandlerFunc{headerOnly(msg.RcodeSuccess), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"the first returns FORMERR", []msg.HandlerFunc{headerOnly(msg.RcodeFormatError), answerWith("192.0.2.2")}, "FORMERR"},
		{"the first returns NXDOMAIN", []msg.HandlerFunc{failWith(msg.RcodeNameError), answerWith("192.0.2.2")}, "NXDOMAIN"},
		{"all fail", []msg.HandlerFunc{failWith(msg.RcodeServerFailure), failWith(msg.RcodeRefused)}, "REFUSED"},
		{"spoofed replies arrive first", []msg.HandlerFunc{spoofed}, "NOERROR A 192.0.2.5"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			newTestServer(t, tc.upstreams...).expect("127.0.0.11", "udp", "example.com.", tc.want)
		})
	}
}

// A truncated reply is fetched over TCP, and truncated again only if it is too large for the
// client.
func TestTruncatedRepliesAreRetriedOverTCP(t *testing.T) {
	long := func(n int) msg.HandlerFunc {
		return func(w msg.ResponseWriter, q *msg.Msg) {
			m := new(msg.Msg).SetReply(q)
			for i := range n {
				m.Answer = append(m.Answer, &msg.A{Hdr: rrHeader(q.Question[0].Name, msg.TypeA, 5), A: net.IPv4(192, 0, 2, byte(i)).To4()})
			}
			if w.LocalAddr().Network() == "udp" {
				m.Answer, m.Truncated = nil, true
			}
			_ = w.WriteMsg(m)
		}
	}
	for _, tc := range []struct {
		network   string
		n         int
		truncated bool
	}{{"udp", 20, false}, {"udp", 200, true}, {"tcp", 200, false}} {
		ts := newTestServer(t, long(tc.n))
		r, err := ts.query("127.0.0.11", tc.network, "example.com.", msg.TypeA)
		if err != nil {
			t.Fatal(err)
		}
		if r.Truncated != tc.truncated || !tc.truncated && len(r.Answer) != tc.n {
			t.Errorf("%s: %d of %d answers, truncated=%v", tc.network, len(r.Answer), tc.n, r.Truncated)
		}
	}
}

func TestResolvConfIsReloaded(t *testing.T) {
	ts := newTestServer(t, answerWith("192.0.2.1"))
	ts.upstream("127.0.1.9", answerWith("192.0.2.9"))
	ts.expect("127.0.0.11", "udp", "example.com.", "NOERROR A 192.0.2.1")
	ts.write("# changed\nnameserver 127.0.1.9\noptions ndots:2\n")
	deadline := time.Now().Add(time.Minute)
	for {
		if r, err := ts.query("127.0.0.11", "udp", "example.com.", msg.TypeA); err == nil && len(r.Answer) == 1 && strings.Contains(r.Answer[0].String(), "192.0.2.9") {
			return
		}
		if time.Now().After(deadline) {
			t.Fatal("the new upstream was never queried")
		}
	}
}

// Missing settings get the C library's defaults.
func TestResolvConf(t *testing.T) {
	for _, tt := range []struct{ text, host, want string }{
		{"; a comment\nsearch example.com\nnameserver 127.0.0.53\nnameserver fe80::1%eth0\nnameserver bad\n nameserver\tfd00::53 \nnameserver 9.9.9.9\nnameserver 8.8.8.8\n", "n1.lan", "[127.0.0.53:53 [fe80::1%eth0]:53 [fd00::53]:53] [example.com]"},
		{"", "n1", "[127.0.0.1:53] []"},
		{"nameserver bad\noptions ndots:2", "n1.corp.example", "[127.0.0.1:53] [corp.example]"},
		{"domain a.example\nsearch b.example. c.example", "n1", "[127.0.0.1:53] [b.example c.example]"},
		{"nameserver 9.9.9.9\nsearch .", "n1.corp.example", "[9.9.9.9:53] []"},
	} {
		c := parseResolvConf(tt.text, 53, tt.host)
		if got := fmt.Sprint(c.servers, c.search); got != tt.want {
			t.Errorf("%q is %s, want %s", tt.text, got, tt.want)
		}
	}
}

func TestCheckServers(t *testing.T) {
	ts := newTestServer(t, failWith(msg.RcodeRefused), func(msg.ResponseWriter, *msg.Msg) {})
	got := (&Servers{file: ts.conf, port: ts.port}).Check(t.Context())
	if len(got) != 2 || got[0].Err != nil || got[1].Err == nil || got[1].Addr.String() != "127.0.1.2" {
		t.Errorf("Check = %v, want the first server to pass and 127.0.1.2 to fail", got)
	}
	if got := (&Servers{file: ts.conf + ".missing", port: ts.port}).Check(t.Context()); got != nil {
		t.Errorf("without a resolv.conf: got %v, want nil", got)
	}
}

// Without a nameserver line, the upstream is localhost, as it is for the host's own processes.
func TestUpstreamDefaultsToLocalhost(t *testing.T) {
	ts := newTestServer(t)
	ts.upstream("127.0.0.1", answerWith("192.0.2.9"))
	ts.write("search example.com\n")
	q := new(msg.Msg).SetQuestion("example.com.", msg.TypeA)
	raw, _ := q.Pack()
	for _, file := range []string{ts.conf, ts.conf + ".missing"} {
		reply, err := (&Servers{file: file, port: ts.port}).Forward(t.Context(), raw, q)
		if err != nil || !strings.Contains(summarize(t, reply, replied), "192.0.2.9") {
			t.Errorf("with %s: %x, %v", file, reply, err)
		}
	}
}

// One workload's unanswered queries do not delay other workloads.
func TestOneWorkloadCannotStarveOthers(t *testing.T) {
	ts := newTestServer(t, func(w msg.ResponseWriter, q *msg.Msg) {
		if strings.HasPrefix(q.Question[0].Name, "slow") {
			return
		}
		answerWith("192.0.2.1")(w, q)
	})
	c, err := net.DialUDP("udp", &net.UDPAddr{IP: net.ParseIP("127.0.0.11")}, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(ts.at)))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for i := range 192 {
		raw, _ := new(msg.Msg).SetQuestion(fmt.Sprintf("slow%d.example.com.", i), msg.TypeA).Pack()
		if _, err := c.Write(raw); err != nil {
			t.Fatal(err)
		}
	}
	start := time.Now()
	ts.expect("127.0.0.12", "udp", "example.com.", "NOERROR A 192.0.2.1")
	ts.expect("127.0.0.12", "udp", "one.", "NOERROR A 127.0.0.11")
	ts.expect("127.0.0.11", "udp", "two.", "NOERROR A 127.0.0.12")
	if took := time.Since(start); took >= attemptTimeout {
		t.Errorf("other queries took %s", took)
	}
}

func TestLimiter(t *testing.T) {
	b := limiter{totals: &Counts{}}
	now := time.Now()
	one, two := datapath.NS{Path: "one"}, datapath.NS{Path: "two"}
	countAllowed := func(ns datapath.NS, at time.Time) (n int) {
		for b.allowQuery(ns, at, false) {
			n++
		}
		return n
	}
	for range 10 { // no other workload is active
		if !b.allowQuery(one, now.Add(-time.Minute), true) {
			t.Error("the only active workload was throttled")
		}
	}
	if n := countAllowed(one, now); n != burst {
		t.Errorf("the burst allowed %d queries, want the full burst size", n)
	}
	if n := countAllowed(two, now); n != burst {
		t.Errorf("a second workload's burst allowed %d queries", n)
	}
	if n := countAllowed(one, now.Add(10*time.Millisecond)); n < queriesPerSecond/100-1 || n > queriesPerSecond/100 {
		t.Errorf("allowed %d queries in 10 ms", n)
	}
	later, n := now.Add(900*time.Millisecond), 0
	for b.allowQuery(one, later, true) {
		n++
	}
	if n != burst/backlogCost {
		t.Errorf("allowed %d queries during a backlog", n)
	}
	var dones []func()
	for {
		done, ok := b.acquireStream(one, now)
		if !ok {
			break
		}
		dones = append(dones, done)
	}
	if len(dones) != min(streamQuota.workload, streamQuota.shared()) {
		t.Errorf("%d connections were allowed, want the per-workload limit", len(dones))
	}
	b.prune(now.Add(time.Hour))
	if len(b.byNS) != 1 {
		t.Errorf("%d workloads are remembered, want the one with connections", len(b.byNS))
	}
	for _, done := range dones {
		done()
	}
	if b.totals.streams.Load() != 0 || b.byNS[one].streams != 0 {
		t.Errorf("%d connections are left", b.totals.streams.Load())
	}
}

// An upstream that runs in a workload and forwards queries back to heddle is skipped.
func TestForwardingLoopIsDetected(t *testing.T) {
	var current atomic.Pointer[testServer]
	var looped atomic.Int32
	loops := func(w msg.ResponseWriter, q *msg.Msg) {
		looped.Add(1)
		if r, err := current.Load().query("127.0.0.12", "udp", q.Question[0].Name, q.Question[0].Qtype); err == nil {
			r.Id = q.Id
			_ = w.WriteMsg(r)
		}
	}
	ts := newTestServer(t, loops)
	current.Store(ts)
	ts.expect("127.0.0.11", "udp", "example.com.", "SERVFAIL")
	deadline := time.Now().Add(time.Minute)
	for !strings.Contains(ts.logged(), "127.0.1.1") {
		if time.Now().After(deadline) {
			t.Fatalf("the loop was not logged: %s", ts.logged())
		}
		time.Sleep(time.Millisecond)
	}
	before := looped.Load()
	start := time.Now()
	ts.expect("127.0.0.11", "udp", "other.example.com.", "SERVFAIL")
	if took := time.Since(start); took >= attemptTimeout || looped.Load() > before+64 {
		t.Errorf("the looping upstream got %d more queries, taking %s", looped.Load()-before, took)
	}
	if n := strings.Count(ts.logged(), "forwarding loop"); n != 1 {
		t.Errorf("the loop was logged %d times, want once", n)
	}
}

func TestCloseWaitsForQueriesInFlight(t *testing.T) {
	got, release := make(chan struct{}), make(chan struct{})
	ts := newTestServer(t, func(w msg.ResponseWriter, q *msg.Msg) {
		if q.Question[0].Qtype == msg.TypeA {
			close(got)
			<-release
		}
		answerWith("192.0.2.1")(w, q)
	})
	done := make(chan error, 1)
	go func() {
		_, err := ts.query("127.0.0.11", "udp", "example.com.", msg.TypeA)
		done <- err
	}()
	<-got
	time.AfterFunc(50*time.Millisecond, func() { close(release) })
	ts.stop()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestMalformedTCPStreams(t *testing.T) {
	ts := newTestServer(t)
	for name, b := range map[string][]byte{
		"too long":      {0xff, 0xff, 1, 2, 3},
		"no question":   {0, 3, 1, 2, 3},
		"only a length": {0},
	} {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP("127.0.0.11")}}
		c, err := d.DialContext(context.Background(), "tcp", ts.at)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = c.Write(b)
		_ = c.(*net.TCPConn).CloseWrite()
		_ = c.SetReadDeadline(time.Now().Add(5 * time.Second))
		if n, err := c.Read(make([]byte, 1)); n != 0 || err == nil || os.IsTimeout(err) {
			t.Errorf("%s: read %d bytes, error %v; want the connection closed", name, n, err)
		}
		c.Close()
	}
	ts.expect("127.0.0.11", "tcp", "two.", "NOERROR A 127.0.0.12")
}
