package gossip

import (
	"context"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// openIdle opens n connections from an address to a node's gossip port, and sends nothing.
func openIdle(t *testing.T, from string, to *Node, n int) (open []net.Conn) {
	t.Helper()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	for range n {
		c, err := d.Dial("tcp", hostPort(to.Advertised()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		open = append(open, c)
	}
	return open
}

// Idle connections from one host do not delay other hosts, and are closed soon.
func TestIdleConnectionsDoNotBlockOthers(t *testing.T) {
	t.Parallel()
	a, b := node(t, nodeA, true), node(t, nodeB, true)
	idle := openIdle(t, "127.0.0.2", b, 200)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	c, err := a.wire.Dial(ctx, hostPort(b.Advertised()), nodeB)
	if err != nil {
		t.Fatalf("failed to connect while another host had %d idle connections: %v", len(idle), err)
	}
	c.Close()
	for _, c := range idle {
		_ = c.SetReadDeadline(time.Now().Add(2 * firstByteTimeout))
		if _, err := c.Read(make([]byte, 1)); err == nil || strings.Contains(err.Error(), "timeout") {
			t.Fatalf("an idle connection is still open after %s: %v", 2*firstByteTimeout, err)
		}
	}
}

// A client that has sent its first byte gets the full handshake timeout.
func TestSlowClientHello(t *testing.T) {
	t.Parallel()
	b := node(t, nodeB, true)
	c := openIdle(t, "127.0.0.2", b, 1)[0]
	if _, err := c.Write([]byte{22}); err != nil { // the first byte of a ClientHello
		t.Fatal(err)
	}
	_ = c.SetReadDeadline(time.Now().Add(firstByteTimeout + time.Second))
	if _, err := c.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "timeout") {
		t.Errorf("the connection was closed during the ClientHello: %v", err)
	}
}

func TestSource(t *testing.T) {
	for addr, want := range map[string]string{
		"192.0.2.7": "192.0.2.7/32", "::ffff:192.0.2.7": "192.0.2.7/32", "2001:db8::1:2:3:4": "2001:db8::/64", "fe80::1%eth0": "fe80::/64",
	} {
		a := net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(addr), 1))
		if got := sourcePrefix(a).String(); got != want {
			t.Errorf("%s counts as %s, want %s", addr, got, want)
		}
	}
}

// The size of a memberlist stream and the number of streams per peer are limited.
func TestMemberlistStreamLimits(t *testing.T) {
	a, b := node(t, nodeA, true), node(t, nodeB, true)
	w := b.wire.(*transport)
	local, remote := net.Pipe()
	defer local.Close()
	go func() { _, _ = io.Copy(remote, zeros{}) }() // exits when local is closed
	m := &memberStream{stream: stream{local, nodeA}, remaining: maxMemberlistBytes, releaseSlot: func() {}}
	if n, err := io.Copy(io.Discard, m); n != maxMemberlistBytes || err == nil || !strings.Contains(err.Error(), "node "+nodeA.Short()) || !strings.Contains(err.Error(), "2097152") {
		t.Errorf("after %d bytes: %v", n, err)
	}
	var open []net.Conn
	for range maxMemberlistStreamsPerPeer {
		c, err := a.wire.DialTimeout(hostPort(b.Advertised()), 10*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		open = append(open, c)
	}
	waitUntil(t, "all are served", func() bool { // polling with acquire could take a stream's slot
		w.memberlistLimiter.mu.Lock()
		defer w.memberlistLimiter.mu.Unlock()
		return w.memberlistLimiter.total == maxMemberlistStreamsPerPeer
	})
	if w.memberlistLimiter.acquire(nodeA) != nil {
		t.Fatal("a stream beyond the limit was admitted")
	}
	for _, c := range open {
		c.Close()
	}
	waitUntil(t, "there is room again", func() bool { return w.memberlistLimiter.acquire(nodeA) != nil && !release(w.memberlistLimiter, nodeA) })
}

// release frees the slot that a check has taken, and returns false.
func release(g *connLimiter[overlay.NodeID], id overlay.NodeID) bool { g.release(id); return false }

type zeros struct{}

func (zeros) Read(b []byte) (int, error) { clear(b); return len(b), nil }
