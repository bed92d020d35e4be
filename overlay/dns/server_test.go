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

// lab is a server on the loopback interface, with fake workloads and upstream resolvers.
type lab struct {
	t      *testing.T
	server *Server
	at     string
	conf   string
	log    bytes.Buffer
	logMu  sync.Mutex
	port   uint16 // of the upstream resolvers
	stop   func()
}

func (l *lab) Write(b []byte) (int, error) {
	l.logMu.Lock()
	defer l.logMu.Unlock()
	return l.log.Write(b)
}

func (l *lab) logged() string {
	l.logMu.Lock()
	defer l.logMu.Unlock()
	return l.log.String()
}

// newLab returns a lab with workloads "one" at 127.0.0.11 and "two" at 127.0.0.12. The Nth upstream
// listens on 127.0.1.N.
func newLab(t *testing.T, upstreams ...msg.HandlerFunc) *lab {
	t.Helper()
	l := &lab{t: t, conf: filepath.Join(t.TempDir(), "resolv.conf")}
	if err := os.WriteFile(l.conf, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	servers := &Servers{file: l.conf}
	l.server = NewServer(servers, &Counts{}, slog.New(slog.NewTextHandler(l, nil)))
	b := networkOf(blue, "blue", "127.0.0.0/24", false)
	one, two := own("1", blue, "one", "127.0.0.11"), own("2", blue, "two", "127.0.0.12")
	one.Namespace, two.Namespace = datapath.NS{Path: "one"}, datapath.NS{Path: "two"}
	l.server.SetTable((*zone.Table)(nil).Next(zone.Input{Self: "a1", Networks: []zone.Network{b}, Own: []zone.Endpoint{one, two}}))
	c, tcp := listen(t, "127.0.0.1", 0)
	l.at = c.LocalAddr().String()
	var serving sync.WaitGroup
	serving.Go(func() { l.server.ServePackets(blue, c.(*net.UDPConn)) })
	serving.Go(func() { l.server.ServeStreams(blue, tcp) })
	l.stop = sync.OnceFunc(func() {
		_ = c.SetReadDeadline(time.Unix(1, 0))
		_ = tcp.(*net.TCPListener).SetDeadline(time.Unix(1, 0))
		serving.Wait()
		l.server.Close()
		c.Close()
		tcp.Close()
	})
	t.Cleanup(l.stop)
	var conf []string
	for i, h := range upstreams {
		ip := fmt.Sprintf("127.0.1.%d", i+1)
		l.upstream(ip, h)
		conf = append(conf, "nameserver "+ip)
	}
	servers.port = l.port
	l.write(strings.Join(conf, "\n"))
	return l
}

func (l *lab) write(conf string) {
	if err := os.WriteFile(l.conf, []byte(conf), 0o600); err != nil {
		l.t.Fatal(err)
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
func (l *lab) upstream(ip string, h msg.HandlerFunc) {
	p, tcp := listen(l.t, ip, l.port)
	l.port = p.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	for _, s := range []*msg.Server{{PacketConn: p, Handler: h}, {Listener: tcp, Handler: h}} {
		up, down := make(chan struct{}), make(chan struct{})
		s.NotifyStartedFunc = func() { close(up) }
		go func() { defer close(down); _ = s.ActivateAndServe() }()
		<-up
		l.t.Cleanup(func() { _ = s.Shutdown(); <-down })
	}
}

// ask sends a query from a workload's address.
func (l *lab) ask(from, network, name string, kind uint16) (*msg.Msg, error) {
	c := msg.Client{Net: network, Timeout: 6 * time.Second, Dialer: &net.Dialer{}}
	if ip := net.ParseIP(from); network == "tcp" {
		c.Dialer.LocalAddr = &net.TCPAddr{IP: ip}
	} else {
		c.Dialer.LocalAddr = &net.UDPAddr{IP: ip}
	}
	r, _, err := c.Exchange(new(msg.Msg).SetQuestion(name, kind), l.at)
	return r, err
}

func (l *lab) expect(from, network, name, want string) {
	l.t.Helper()
	r, err := l.ask(from, network, name, msg.TypeA)
	if err != nil {
		l.t.Errorf("query from %s for %s over %s: %v", from, name, network, err)
		return
	}
	raw, err := r.Pack()
	if err != nil {
		l.t.Fatal(err)
	}
	if got := summarize(l.t, raw, replied); !strings.HasPrefix(got, want) {
		l.t.Errorf("%s got %s for %s over %s, want %s", from, got, name, network, want)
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
	l := newLab(t, answerWith("192.0.2.1"))
	for _, network := range []string{"udp", "tcp"} {
		l.expect("127.0.0.11", network, "two.", "NOERROR A 127.0.0.12")
		l.expect("127.0.0.11", network, "example.com.", "NOERROR A 192.0.2.1")
		l.expect("127.0.0.11", network, "nobody.heddle.internal.", "NXDOMAIN")
	}
	c := msg.Client{Timeout: 50 * time.Millisecond, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP("127.0.0.99")}}}
	if r, _, err := c.Exchange(new(msg.Msg).SetQuestion("two.", msg.TypeA), l.at); err == nil {
		t.Errorf("an unknown client got the reply %s", r)
	}
}

// An empty non-terminal exists even if the upstream returns NXDOMAIN.
func TestEmptyNonTerminalOverridesNXDOMAIN(t *testing.T) {
	l := newLab(t, failWith(msg.RcodeNameError))
	l.expect("127.0.0.11", "udp", "blue.", "NOERROR")
	l.expect("127.0.0.11", "udp", "red.", "NXDOMAIN")
}

func TestUpstreamFailover(t *testing.T) {
	silent := func(msg.ResponseWriter, *msg.Msg) {}
	forged := func(w msg.ResponseWriter, q *msg.Msg) {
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
		{"the first times out", []msg.HandlerFunc{silent, answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"the first returns NOTIMP", []msg.HandlerFunc{failWith(msg.RcodeNotImplemented), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"the first returns a header-only REFUSED", []msg.HandlerFunc{headerOnly(msg.RcodeRefused), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"all return a header-only REFUSED", []msg.HandlerFunc{headerOnly(msg.RcodeRefused)}, "REFUSED"},
		{"a header-only NOERROR is ignored", []msg.HandlerFunc{headerOnly(msg.RcodeSuccess), answerWith("192.0.2.2")}, "NOERROR A 192.0.2.2"},
		{"the first returns FORMERR", []msg.HandlerFunc{headerOnly(msg.RcodeFormatError), answerWith("192.0.2.2")}, "FORMERR"},
		{"the first returns NXDOMAIN", []msg.HandlerFunc{failWith(msg.RcodeNameError), answerWith("192.0.2.2")}, "NXDOMAIN"},
		{"all fail", []msg.HandlerFunc{failWith(msg.RcodeServerFailure), failWith(msg.RcodeRefused)}, "REFUSED"},
		{"spoofed replies arrive first", []msg.HandlerFunc{forged}, "NOERROR A 192.0.2.5"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			newLab(t, tc.upstreams...).expect("127.0.0.11", "udp", "example.com.", tc.want)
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
		network string
		n       int
		cut     bool
	}{{"udp", 20, false}, {"udp", 200, true}, {"tcp", 200, false}} {
		l := newLab(t, long(tc.n))
		r, err := l.ask("127.0.0.11", tc.network, "example.com.", msg.TypeA)
		if err != nil {
			t.Fatal(err)
		}
		if r.Truncated != tc.cut || !tc.cut && len(r.Answer) != tc.n {
			t.Errorf("%s: %d of %d answers, truncated=%v", tc.network, len(r.Answer), tc.n, r.Truncated)
		}
	}
}

func TestResolvConfIsReloaded(t *testing.T) {
	l := newLab(t, answerWith("192.0.2.1"))
	l.upstream("127.0.1.9", answerWith("192.0.2.9"))
	l.expect("127.0.0.11", "udp", "example.com.", "NOERROR A 192.0.2.1")
	l.write("# changed\nnameserver 127.0.1.9\noptions ndots:2\n")
	deadline := time.Now().Add(3 * time.Second)
	for {
		if r, err := l.ask("127.0.0.11", "udp", "example.com.", msg.TypeA); err == nil && len(r.Answer) == 1 && strings.Contains(r.Answer[0].String(), "192.0.2.9") {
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
		c := parse(tt.text, 53, tt.host)
		if got := fmt.Sprint(c.servers, c.search); got != tt.want {
			t.Errorf("%q is %s, want %s", tt.text, got, tt.want)
		}
	}
}

func TestServersAreTried(t *testing.T) {
	l := newLab(t, failWith(msg.RcodeRefused), func(msg.ResponseWriter, *msg.Msg) {})
	got := (&Servers{file: l.conf, port: l.port}).Try(t.Context())
	if len(got) != 2 || got[0].Err != nil || got[1].Err == nil || got[1].At.String() != "127.0.1.2" {
		t.Errorf("%v", got)
	}
	if got := (&Servers{file: l.conf + ".missing", port: l.port}).Try(t.Context()); got != nil {
		t.Errorf("without a resolv.conf: got %v, want nil", got)
	}
}

// Without a nameserver line, the upstream is localhost, as it is for the host's own processes.
func TestUpstreamDefaultsToLocalhost(t *testing.T) {
	l := newLab(t)
	l.upstream("127.0.0.1", answerWith("192.0.2.9"))
	l.write("search example.com\n")
	q := new(msg.Msg).SetQuestion("example.com.", msg.TypeA)
	raw, _ := q.Pack()
	for _, file := range []string{l.conf, l.conf + ".missing"} {
		reply, err := (&Servers{file: file, port: l.port}).Ask(t.Context(), raw, q)
		if err != nil || !strings.Contains(summarize(t, reply, replied), "192.0.2.9") {
			t.Errorf("with %s: %x, %v", file, reply, err)
		}
	}
}

// One workload's unanswered queries do not delay other workloads. Queries above its limit are
// dropped.
func TestOneWorkloadCannotStarveOthers(t *testing.T) {
	var asked atomic.Int32
	l := newLab(t, func(w msg.ResponseWriter, q *msg.Msg) {
		if strings.HasPrefix(q.Question[0].Name, "slow") {
			asked.Add(1)
			return
		}
		answerWith("192.0.2.1")(w, q)
	})
	c, err := net.DialUDP("udp", &net.UDPAddr{IP: net.ParseIP("127.0.0.11")}, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(l.at)))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for i := range 3 * maxWorkloadForwards {
		raw, _ := new(msg.Msg).SetQuestion(fmt.Sprintf("slow%d.example.com.", i), msg.TypeA).Pack()
		if _, err := c.Write(raw); err != nil {
			t.Fatal(err)
		}
	}
	start := time.Now()
	l.expect("127.0.0.12", "udp", "example.com.", "NOERROR A 192.0.2.1")
	l.expect("127.0.0.12", "udp", "one.", "NOERROR A 127.0.0.11")
	l.expect("127.0.0.11", "udp", "two.", "NOERROR A 127.0.0.12")
	if took := time.Since(start); took >= attemptTimeout {
		t.Errorf("other queries took %s", took)
	}
	if n := asked.Load(); n > maxWorkloadForwards {
		t.Errorf("%d queries of one workload are in flight", n)
	}
}

func TestLimiter(t *testing.T) {
	var b limiter
	now := time.Now()
	one, two := datapath.NS{Path: "one"}, datapath.NS{Path: "two"}
	asked := func(ns datapath.NS, at time.Time) (n int) {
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
	if n := asked(one, now); n != burst {
		t.Errorf("burst allowed %d queries", n)
	}
	if n := asked(two, now); n != burst {
		t.Errorf("a second workload's burst allowed %d queries", n)
	}
	if n := asked(one, now.Add(10*time.Millisecond)); n < queriesPerSecond/100-1 || n > queriesPerSecond/100 {
		t.Errorf("allowed %d queries in 10 ms", n)
	}
	later, n := now.Add(500*time.Millisecond), 0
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
	if len(dones) != maxWorkloadStreams {
		t.Errorf("%d connections", len(dones))
	}
	b.prune(now.Add(time.Hour))
	if len(b.byNS) != 1 {
		t.Errorf("%d workloads are remembered, want the one with connections", len(b.byNS))
	}
	for _, done := range dones {
		done()
	}
	if b.streams != 0 || b.byNS[one].streams != 0 {
		t.Errorf("%d connections are left", b.streams)
	}
}

// An upstream that runs in a workload and forwards queries back to heddle is skipped.
func TestForwardingLoopIsDetected(t *testing.T) {
	var own atomic.Pointer[lab]
	var back atomic.Int32
	loops := func(w msg.ResponseWriter, q *msg.Msg) {
		back.Add(1)
		if r, err := own.Load().ask("127.0.0.12", "udp", q.Question[0].Name, q.Question[0].Qtype); err == nil {
			r.Id = q.Id
			_ = w.WriteMsg(r)
		}
	}
	l := newLab(t, loops)
	own.Store(l)
	l.expect("127.0.0.11", "udp", "example.com.", "SERVFAIL")
	deadline := time.Now().Add(5 * time.Second)
	for !strings.Contains(l.logged(), "127.0.1.1") {
		if time.Now().After(deadline) {
			t.Fatalf("the loop was not logged: %s", l.logged())
		}
		time.Sleep(time.Millisecond)
	}
	before := back.Load()
	start := time.Now()
	l.expect("127.0.0.11", "udp", "other.example.com.", "SERVFAIL")
	if took := time.Since(start); took >= attemptTimeout || back.Load() > before+maxWorkloadForwards {
		t.Errorf("the looping upstream got %d more queries, taking %s", back.Load()-before, took)
	}
	if n := strings.Count(l.logged(), "forwarding loop"); n != 1 {
		t.Errorf("the loop was logged %d times, want once", n)
	}
}

func TestCloseWaitsForQueriesInFlight(t *testing.T) {
	got, release := make(chan struct{}), make(chan struct{})
	l := newLab(t, func(w msg.ResponseWriter, q *msg.Msg) {
		if q.Question[0].Qtype == msg.TypeA {
			close(got)
			<-release
		}
		answerWith("192.0.2.1")(w, q)
	})
	done := make(chan error, 1)
	go func() {
		_, err := l.ask("127.0.0.11", "udp", "example.com.", msg.TypeA)
		done <- err
	}()
	<-got
	time.AfterFunc(50*time.Millisecond, func() { close(release) })
	l.stop()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestMalformedTCPStreams(t *testing.T) {
	l := newLab(t)
	for what, b := range map[string][]byte{
		"too long":      {0xff, 0xff, 1, 2, 3},
		"no question":   {0, 3, 1, 2, 3},
		"only a length": {0},
	} {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP("127.0.0.11")}}
		c, err := d.DialContext(context.Background(), "tcp", l.at)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = c.Write(b)
		_ = c.(*net.TCPConn).CloseWrite()
		_ = c.SetReadDeadline(time.Now().Add(5 * time.Second))
		if n, err := c.Read(make([]byte, 1)); n != 0 || err == nil || os.IsTimeout(err) {
			t.Errorf("%s: %d bytes, %v", what, n, err)
		}
		c.Close()
	}
	l.expect("127.0.0.11", "tcp", "two.", "NOERROR A 127.0.0.12")
}
