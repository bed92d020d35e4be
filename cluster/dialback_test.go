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

// countingServer is a TCP and UDP server that counts connections and packets.
type countingServer struct {
	at    netip.AddrPort
	dials atomic.Int32
}

func newCountingServer(t *testing.T, at string) *countingServer {
	t.Helper()
	tcp, err := net.Listen("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	m := &countingServer{at: tcp.Addr().(*net.TCPAddr).AddrPort()}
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
			m.dials.Add(1)
			c.Close()
		}
	})
	all.Go(func() {
		for {
			if _, _, err := udp.ReadFrom(make([]byte, 64)); err != nil {
				return
			}
			m.dials.Add(1)
		}
	})
	t.Cleanup(func() { tcp.Close(); udp.Close(); all.Wait() })
	return m
}

// A token holder can make a manager dial only its own addresses, and only heddle's ports.
func TestDialBackReachesOnlyTheJoiningNode(t *testing.T) {
	a, tok := newCluster(t)
	own, other := newCountingServer(t, "127.0.0.1:0"), newCountingServer(t, "127.0.0.1:0")
	foreign := newCountingServer(t,
		netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), own.at.Port()).String())
	joinWith := func(name string, gossip, dataPath netip.AddrPort) {
		t.Helper()
		h := newHost(t, name)
		r := h.request(netip.MustParseAddrPort("127.0.0.1:4000"))
		r.Gossip, r.DataPath, r.Probe = gossip, dataPath, make([]byte, probeSize)
		if _, err := joinAt(ctx(t), a.port.Addr().String(), token(t, tok.Token), r); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	joinWith("first", own.at, netip.AddrPort{})
	if own.dials.Load() > 0 {
		t.Error("dialed a port that is no node's gossip port")
	}
	for _, tc := range []struct {
		name             string
		gossip, dataPath netip.AddrPort
		dials            *countingServer
	}{
		{"its-own", own.at, netip.AddrPort{}, own}, // a gossip port now that the first node uses it
		{"another-port", other.at, other.at, nil},
		{"another-host", foreign.at, foreign.at, nil},
	} {
		for _, m := range []*countingServer{own, other, foreign} {
			m.dials.Store(0)
		}
		joinWith(tc.name, tc.gossip, tc.dataPath)
		for _, m := range []*countingServer{own, other, foreign} {
			if n := m.dials.Load(); (n > 0) != (m == tc.dials) {
				t.Errorf("%s: %s was dialed %d times", tc.name, m.at, n)
			}
		}
	}
	c, err := rpc.DialJoin(ctx(t), a.port.Addr().String(), token(t, tok.Token))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.PresentToken(ctx(t), foreign.at.Addr()); err != nil {
		t.Fatal(err)
	}
	if joinWith("another-address", foreign.at, netip.AddrPort{}); foreign.dials.Load() == 0 {
		t.Error("an address that presented the token was not dialed")
	}
}

// Refused tokens are logged with their source, and rate-limited.
func TestWrongTokensAreLogged(t *testing.T) {
	a, tok := newCluster(t)
	var log bytes.Buffer
	own := *a.manager.consensus
	m := &tokens{consensus: &own, isLeader: a.manager.isLeader}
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
	refuse("suppressed=0")
	now = now.Add(refusalLogInterval)
	refuse("suppressed=19")
}
