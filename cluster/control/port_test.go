package control

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type fixture struct {
	t    *testing.T
	ca   pki.CA
	port *Port
	me   *pki.Credentials
}

func (f *fixture) node(role overlay.Role) *pki.Credentials {
	id, err := pki.NewIdentity()
	if err != nil {
		f.t.Fatal(err)
	}
	p := overlay.Place{Cluster: "c1", Epoch: 1}
	der, err := f.ca.Sign(pki.Subject{Place: p, Node: id.Node, Role: role}, id.Public(), time.Now())
	if err != nil {
		f.t.Fatal(err)
	}
	if id, err = id.Joined(p, der, f.ca.Cert.Raw); err != nil {
		f.t.Fatal(err)
	}
	c, err := pki.NewCredentials(id, func(pki.Subject) bool { return false }, time.Now)
	if err != nil {
		f.t.Fatal(err)
	}
	return c
}

func start(t *testing.T) *fixture {
	ca, err := pki.NewCA("c1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	f := &fixture{t: t, ca: ca}
	f.me = f.node(overlay.Manager)
	f.port, err = Listen(netip.MustParseAddrPort("127.0.0.1:0"), f.me, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f.port.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	return f
}

// respondWith answers each connection of a listener with a word.
func respondWith(l net.Listener, word string) {
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c, word+"\n")
			c.Close()
		}
	}()
}

// dial connects from a source address and reads the word.
func (f *fixture) dial(from string, t *tls.Config) (string, error) {
	d := net.Dialer{Timeout: 3 * time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	c, err := tls.DialWithDialer(&d, "tcp", f.port.Addr().String(), t)
	if err != nil {
		return "", err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(3 * time.Second))
	s, err := bufio.NewReader(c).ReadString('\n')
	return strings.TrimSpace(s), err
}

func TestDispatchByProtocol(t *testing.T) {
	f := start(t)
	m, w := f.node(overlay.Manager), f.node(overlay.Worker)
	respondWith(f.port.Listener(pki.ALPNAPI), "api")
	if _, err := f.dial("127.0.0.1", m.ForRaft("")); err == nil {
		t.Error("a Raft connection succeeded without a listener")
	}
	raft := f.port.Listener(pki.ALPNRaft)
	respondWith(raft, "raft")
	for _, tc := range []struct {
		name string
		tls  *tls.Config
		want string
	}{
		{"api", w.ForManager(f.me.Identity().Node), "api"},
		{"raft of a manager", m.ForRaft(""), "raft"},
		{"raft of a worker", w.ForRaft(""), ""},
		{"join without a listener", pki.ForJoin(pki.Digest(f.ca.Cert.Raw), time.Now), ""},
	} {
		if got, err := f.dial("127.0.0.1", tc.tls); got != tc.want {
			t.Errorf("%s: got %q (%v), want %q", tc.name, got, err, tc.want)
		}
	}
	raft.Close()
	if _, err := f.dial("127.0.0.1", m.ForRaft("")); err == nil {
		t.Error("a Raft connection succeeded after its listener was closed")
	}
	respondWith(f.port.Listener(pki.ALPNAPI), "api2")
	if got, err := f.dial("127.0.0.1", w.ForManager("")); got != "api2" {
		t.Errorf("after replacing the listener: %q (%v)", got, err)
	}
}

// Stalled handshakes do not delay other clients.
func TestStalledHandshakesDoNotDelayOthers(t *testing.T) {
	f := start(t)
	respondWith(f.port.Listener(pki.ALPNAPI), "api")
	var held []net.Conn
	defer func() {
		for _, c := range held {
			c.Close()
		}
	}()
	for range 1000 {
		c, err := net.Dial("tcp", f.port.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		held = append(held, c)
		_, _ = c.Write([]byte{22}) // the first byte of a ClientHello
	}
	begin := time.Now()
	if got, err := f.dial("127.0.0.2", f.node(overlay.Worker).ForManager("")); got != "api" {
		t.Fatalf("a healthy client got %q (%v), want api", got, err)
	}
	if d := time.Since(begin); d >= handshakeTimeout/2 {
		t.Errorf("a healthy client waited %v for stalled handshakes to time out", d)
	}
	f.port.mu.Lock()
	defer f.port.mu.Unlock()
	if n := f.port.unauthenticated[netip.MustParseAddr("127.0.0.1")]; n > maxPerSource {
		t.Errorf("%d connections of one source are held", n)
	}
}

// Run returns nil regardless of when its context is canceled.
func TestRunReturnsNilOnCancel(t *testing.T) {
	for range 500 {
		p, err := Listen(netip.MustParseAddrPort("127.0.0.1:0"), nil, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(50*time.Microsecond, cancel)
		if err := p.Run(ctx); err != nil {
			t.Fatal(err)
		}
	}
}

// A join connection counts as unauthenticated until it is closed.
func TestJoinsAreCounted(t *testing.T) {
	f := start(t)
	l := f.port.Listener(pki.ALPNJoin)
	c, err := tls.Dial("tcp", f.port.Addr().String(), pki.ForJoin(pki.Digest(f.ca.Cert.Raw), time.Now))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	s, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	count := func() int {
		f.port.mu.Lock()
		defer f.port.mu.Unlock()
		return f.port.totalUnauthenticated
	}
	if n := count(); n != 1 {
		t.Errorf("%d connections are counted, want 1", n)
	}
	s.Close()
	s.Close() // counts once
	if n := count(); n != 0 {
		t.Errorf("%d connections are counted after Close", n)
	}
}

func TestPortInUse(t *testing.T) {
	f := start(t)
	_, err := Listen(f.port.Addr(), f.me, slog.New(slog.DiscardHandler))
	if overlay.KindOf(err) != overlay.InUse {
		t.Errorf("Listen on a used port = %v, want in use", err)
	}
}

// canceledLate is a context that is canceled after a connection is accepted, but before the port closes.
type canceledLate struct{ context.Context }

func (canceledLate) Err() error { return context.Canceled }

func TestRunClosesLastConnection(t *testing.T) {
	p, err := Listen(netip.MustParseAddrPort("127.0.0.1:0"), nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer p.tcp.Close()
	conn, err := net.Dial("tcp", p.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	if err := p.Run(canceledLate{context.Background()}); err != nil {
		t.Fatal(err)
	}
	_ = conn.SetReadDeadline(time.Now().Add(10 * time.Second))
	if _, err := conn.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("read returned %v, want EOF", err)
	}
}
