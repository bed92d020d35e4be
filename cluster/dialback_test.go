package cluster

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// mock is a TCP and UDP server that counts connections and packets.
type mock struct {
	at    netip.AddrPort
	asked atomic.Int32
}

func serveMock(t *testing.T, at string) *mock {
	t.Helper()
	tcp, err := net.Listen("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	m := &mock{at: tcp.Addr().(*net.TCPAddr).AddrPort()}
	udp, err := net.ListenPacket("udp", m.at.String())
	if err != nil {
		t.Fatal(err)
	}
	var all sync.WaitGroup
	all.Go(func() {
		for {
			c, err := tcp.Accept()
			if err != nil {
				return
			}
			m.asked.Add(1)
			c.Close()
		}
	})
	all.Go(func() {
		for {
			if _, _, err := udp.ReadFrom(make([]byte, 64)); err != nil {
				return
			}
			m.asked.Add(1)
		}
	})
	t.Cleanup(func() { tcp.Close(); udp.Close(); all.Wait() })
	return m
}

// A token holder can make a manager dial only its own addresses, and only heddle's ports.
func TestDialBackReachesOnlyTheCaller(t *testing.T) {
	a, tok := found(t)
	own, other := serveMock(t, "127.0.0.1:0"), serveMock(t, "127.0.0.1:0")
	foreign := serveMock(t,
		netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), own.at.Port()).String())
	asks := func(name string, gossip, dataPath netip.AddrPort) {
		t.Helper()
		h := newHost(t, name)
		r := h.request(netip.MustParseAddrPort("127.0.0.1:4000"))
		r.Gossip, r.DataPath, r.Probe = gossip, dataPath, make([]byte, probeSize)
		if _, err := joinAt(ctx(t), a.port.Addr().String(), token(t, tok.Token), r); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	asks("first", own.at, netip.AddrPort{})
	if own.asked.Load() > 0 {
		t.Error("dialed a port that is no node's gossip port")
	}
	for _, tc := range []struct {
		name             string
		gossip, dataPath netip.AddrPort
		dials            *mock
	}{
		{"its-own", own.at, netip.AddrPort{}, own}, // a gossip port now that the first node uses it
		{"another-port", other.at, other.at, nil},
		{"another-host", foreign.at, foreign.at, nil},
	} {
		for _, m := range []*mock{own, other, foreign} {
			m.asked.Store(0)
		}
		asks(tc.name, tc.gossip, tc.dataPath)
		for _, m := range []*mock{own, other, foreign} {
			if n := m.asked.Load(); (n > 0) != (m == tc.dials) {
				t.Errorf("%s: %s was dialled %d times", tc.name, m.at, n)
			}
		}
	}
	c, err := rpc.DialJoin(ctx(t), a.port.Addr().String(), token(t, tok.Token))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.Show(ctx(t), foreign.at.Addr()); err != nil {
		t.Fatal(err)
	}
	if asks("another-address", foreign.at, netip.AddrPort{}); foreign.asked.Load() == 0 {
		t.Error("an address that presented the token was not dialed")
	}
}

// Refused tokens are logged with their source, and rate-limited.
func TestWrongTokensAreLogged(t *testing.T) {
	a, tok := found(t)
	var log bytes.Buffer
	own := *a.manager.consensus
	m := &tokens{consensus: &own}
	own.Log = slog.New(slog.NewTextHandler(&log, nil))
	now := time.Now()
	own.Now = func() time.Time { return now }
	source := netip.MustParseAddr("192.0.2.9")
	right := token(t, tok.Token)
	if err := m.presentToken(t.Context(), right.Secret[:], source); err != nil || log.Len() > 0 {
		t.Errorf("a good token: %v, %s", err, &log)
	}
	short, cancel := context.WithCancel(t.Context())
	cancel() // do not wait for the token to replicate
	refuse := func(want string) {
		t.Helper()
		log.Reset()
		for range 20 {
			if err := m.presentToken(short, make([]byte, 16),
				source); overlay.KindOf(err) != overlay.Denied {
				t.Fatal(err)
			}
		}
		if lines := strings.Count(log.String(), "\n"); lines != 1 ||
			!strings.Contains(log.String(), "from=192.0.2.9") ||
			!strings.Contains(log.String(), want) {
			t.Errorf("log = %q, want one line containing %q", &log, want)
		}
	}
	refuse("others-since-the-last-line=0")
	now = now.Add(refuseEvery)
	refuse("others-since-the-last-line=19")
}
