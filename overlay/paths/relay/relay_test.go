package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

var (
	relay1, relay2 = nodeID(1), nodeID(2)
	home, office   = nodeID(3), nodeID(4)
)

func nodeID(n byte) overlay.NodeID { return rawID{n}.id() }

// inVirtualTime is synctest.Test. It first empties yamux's sync.Pool of timers, which takes two
// collections, because a timer cannot be used outside the test that created it.
func inVirtualTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	runtime.GC()
	runtime.GC()
	synctest.Test(t, test)
}

// testCluster is two relays and two other nodes, connected in memory.
type testCluster struct {
	nodes map[overlay.NodeID]*Node

	mu        sync.Mutex
	listeners map[string]*testListener // by node and protocol
	conns     []*testConn
	down      map[[2]overlay.NodeID]bool // by client and relay
	removed   map[overlay.NodeID]bool
	received  map[overlay.NodeID][]string
}

// testConn is one end of a connection. After cut is set, it silently loses what is written.
type testConn struct {
	net.Conn
	self, peer overlay.NodeID
	cut        atomic.Bool
}

func (c *testConn) Write(b []byte) (int, error) {
	if c.cut.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *testConn) Close() error {
	if c.cut.Load() { // the peer does not notice
		return c.SetDeadline(time.Now())
	}
	return c.Conn.Close()
}

func (c *testConn) ConnectionState() tls.ConnectionState {
	return tls.ConnectionState{ServerName: string(c.peer)}
}

type testListener struct {
	net.Listener
	conns chan net.Conn
	done  chan struct{}
}

func (l *testListener) Close() error { close(l.done); return nil }

func (l *testListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func newTestCluster(t *testing.T) *testCluster {
	c := &testCluster{
		nodes: map[overlay.NodeID]*Node{}, listeners: map[string]*testListener{},
		down: map[[2]overlay.NodeID]bool{}, removed: map[overlay.NodeID]bool{}, received: map[overlay.NodeID][]string{},
	}
	for _, id := range []overlay.NodeID{relay1, relay2, home, office} {
		n := New(Config{
			Self: id, Log: slog.New(slog.DiscardHandler),
			Listen: func(alpn string) net.Listener {
				c.mu.Lock()
				defer c.mu.Unlock()
				l := &testListener{conns: make(chan net.Conn), done: make(chan struct{})}
				c.listeners[string(id)+alpn] = l
				return l
			},
			Dial: func(ctx context.Context, to overlay.NodeID, alpn string) (net.Conn, error) {
				return c.dial(ctx, id, to, alpn)
			},
			Peer: func(s tls.ConnectionState) (overlay.NodeID, error) { return overlay.NodeID(s.ServerName), nil },
			Member: func(id overlay.NodeID) bool {
				c.mu.Lock()
				defer c.mu.Unlock()
				return !c.removed[id]
			},
		})
		for _, s := range []Service{Gossip, WireGuard0} {
			n.Receive(s, func(from overlay.NodeID, b []byte) {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.received[id] = append(c.received[id], fmt.Sprint(from, s, string(b)))
			})
		}
		n.Accept(Control, func(conn net.Conn) {
			defer conn.Close()
			_, _ = io.Copy(conn, conn)
		})
		c.nodes[id] = n
		t.Cleanup(n.Close)
	}
	c.update()
	time.Sleep(2 * settleTime)
	synctest.Wait() // heartbeats are due at this instant, and a cut must not split one
	return c
}

func (c *testCluster) update() {
	for _, n := range c.nodes {
		n.Update([]overlay.NodeID{relay1, relay2})
	}
}

func (c *testCluster) dial(ctx context.Context, from, to overlay.NodeID, alpn string) (net.Conn, error) {
	a, b := net.Pipe()
	near, far := &testConn{Conn: a, self: from, peer: to}, &testConn{Conn: b, self: to, peer: from}
	c.mu.Lock()
	l, down := c.listeners[string(to)+alpn], c.down[[2]overlay.NodeID{from, to}]
	c.conns = append(c.conns, near, far)
	c.mu.Unlock()
	if l == nil {
		return nil, errors.New("refused")
	}
	conns := l.conns
	if down {
		conns = nil
	}
	select {
	case conns <- far:
		return near, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// cut silences the connections between a node and a relay. If permanent is set, new ones time out.
func (c *testCluster) cut(node, relay overlay.NodeID, permanent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.down[[2]overlay.NodeID{node, relay}] = permanent
	for _, conn := range c.conns {
		if conn.self == node && conn.peer == relay || conn.self == relay && conn.peer == node {
			conn.cut.Store(true)
		}
	}
}

// delivers reports whether a datagram arrives, with the right sender.
func (c *testCluster) delivers(from, to overlay.NodeID, s Service) bool {
	c.nodes[from].Send(to, s, []byte("hello"))
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	defer clear(c.received)
	return slices.Equal(c.received[to], []string{fmt.Sprint(from, s, "hello")})
}

func (c *testCluster) echo(ctx context.Context, from, to overlay.NodeID) error {
	conn, err := c.nodes[from].Dial(ctx, to, Control)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("ping")); err != nil {
		return err
	}
	got := make([]byte, 4)
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != "ping" {
		return fmt.Errorf("read %q, %v", got, err)
	}
	return nil
}

func TestForwarding(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newTestCluster(t)
		for from := range c.nodes {
			for to := range c.nodes {
				if from != to && !(c.delivers(from, to, Gossip) && c.delivers(from, to, WireGuard0)) {
					t.Errorf("a datagram from %s to %s was lost", from.Short(), to.Short())
				}
			}
		}
		for _, from := range []overlay.NodeID{relay1, office} {
			if err := c.echo(t.Context(), from, home); err != nil {
				t.Errorf("stream from %s: %v", from.Short(), err)
			}
		}
		if via, _ := c.nodes[home].Via(relay2, Gossip); via != relay2 {
			t.Errorf("a relay is reached through %s, want one hop", via.Short())
		}
		if _, err := c.nodes[home].Dial(t.Context(), nodeID(9), Control); !errors.Is(err, ErrNoRoute) {
			t.Errorf("stream to an unknown node: got %v, want ErrNoRoute", err)
		}
		if c.nodes[home].Send(office, Gossip, make([]byte, MaxDatagram+1)) {
			t.Error("an oversized datagram was queued")
		}
	})
}

func TestStreamDeadlineAndClose(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		conn, err := newTestCluster(t).nodes[office].Dial(t.Context(), home, Control)
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetReadDeadline(time.Now().Add(time.Second))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Read after the deadline: got %v", err)
		}
		_ = conn.SetReadDeadline(time.Time{})
		time.AfterFunc(time.Second, func() { conn.Close() })
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Read during Close: got %v", err)
		}
	})
}

// Traffic resumes within 3 s of a silent failure.
func TestFailover(t *testing.T) {
	for name, fail := range map[string]func(c *testCluster, used overlay.NodeID){
		"the relay dies": func(c *testCluster, used overlay.NodeID) {
			c.cut(home, used, true)
			c.cut(office, used, true)
		},
		"only the destination loses the relay": func(c *testCluster, used overlay.NodeID) { c.cut(office, used, true) },
		"the public address changes": func(c *testCluster, _ overlay.NodeID) {
			c.cut(office, relay1, false)
			c.cut(office, relay2, false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				c := newTestCluster(t)
				used, _ := c.nodes[home].Via(office, WireGuard0)
				fail(c, used)
				if c.delivers(home, office, WireGuard0) {
					t.Fatal("the failure had no effect")
				}
				const interval = 100 * time.Millisecond
				for silence, i := time.Duration(0), 0; i < 200; i++ {
					time.Sleep(interval)
					if silence += interval; c.delivers(home, office, WireGuard0) && c.delivers(office, home, WireGuard0) {
						silence = 0
					} else if silence > 2*time.Second {
						t.Fatalf("silent for %s", silence)
					}
				}
				if err := c.echo(t.Context(), home, office); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestDrainedRelayIsTheLastResort(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newTestCluster(t)
		drained, _ := c.nodes[home].Via(office, WireGuard0)
		c.nodes[home].SetDrained([]overlay.NodeID{drained})
		other, _ := c.nodes[home].Via(office, WireGuard0)
		if other == drained || !c.delivers(home, office, WireGuard0) {
			t.Fatalf("traffic uses relay %s after %s was drained, or is lost", other, drained)
		}
		if via, _ := c.nodes[home].Via(drained, WireGuard0); via != drained {
			t.Errorf("traffic for the drained relay itself uses %s", via)
		}

		c.cut(home, other, true)
		time.Sleep(time.Minute)
		if !c.delivers(home, office, WireGuard0) {
			t.Error("the drained relay is not used although no other works")
		}
	})
}

func TestRemovedNodeIsRefused(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newTestCluster(t)
		if !c.delivers(office, home, Gossip) {
			t.Fatal("a member's datagram was lost")
		}
		c.mu.Lock()
		c.removed[office] = true
		c.mu.Unlock()
		c.update()
		for range 50 { // it keeps reconnecting
			if c.delivers(office, home, Gossip) || c.delivers(home, office, WireGuard0) || c.echo(t.Context(), office, home) == nil {
				t.Fatal("a removed node was served")
			}
			time.Sleep(100 * time.Millisecond)
		}
		for _, s := range c.nodes[office].Relays() {
			if s.Err == nil {
				t.Errorf("the removed node is connected to %s", s.Relay.Short())
			}
		}
	})
}

// A receiver that stalls on the data channel makes the relay drop and count, and does not hold up
// gossip.
func TestFullQueue(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newTestCluster(t)
		stalled := make(chan struct{})
		defer close(stalled)
		c.nodes[office].Receive(WireGuard0, func(overlay.NodeID, []byte) { <-stalled })
		const size, count = 16 << 10, 100
		for range count {
			c.nodes[home].Send(office, WireGuard0, make([]byte, size))
			synctest.Wait()
		}
		used, _ := c.nodes[home].Via(office, WireGuard0)
		got := c.nodes[used].Counters()
		if got.Forwarded+got.QueueFull != count || got.Forwarded*size > 2*maxQueued {
			t.Errorf("counters after %d datagrams of %d bytes: %+v", count, size, got)
		}
		if !c.delivers(home, office, Gossip) {
			t.Error("gossip was lost")
		}
	})
}
