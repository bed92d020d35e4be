package rpc

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
)

// oversizedNode is a node that sends an oversized response.
type oversizedNode struct{ NodeBackend }

func (oversizedNode) Release(context.Context, overlay.ReleaseRequest) (overlay.ReleaseReply, error) {
	return overlay.ReleaseReply{InUse: map[netip.Addr]string{netip.MustParseAddr("10.0.0.1"): strings.Repeat("x", 2<<20)}}, nil
}

// serveHandler serves a handler until the test ends, and returns its address lookup.
func serveHandler(t *testing.T, c HandlerConfig) func(overlay.NodeID) (netip.AddrPort, bool) {
	t.Helper()
	port, err := control.Listen(netip.MustParseAddrPort("127.0.0.1:0"), c.Credentials, quiet)
	if err != nil {
		t.Fatal(err)
	}
	h := NewHandler(c)
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	api := port.Listener(pki.ALPNAPI)
	all.Go(func() { _ = Serve(ctx, api, h, quiet) })
	all.Go(func() { _ = port.Run(ctx) })
	t.Cleanup(func() { cancel(); all.Wait(); h.Close() })
	return func(overlay.NodeID) (netip.AddrPort, bool) { return port.Addr(), true }
}

// A node's response is read only up to the size limit.
func TestOversizedResponseIsRejected(t *testing.T) {
	c := newCluster(t)
	cred := c.node(overlay.Worker)
	asks := NewNodeClient(c.node(overlay.Manager), nil, serveHandler(t, HandlerConfig{Credentials: cred, LocalNode: oversizedNode{}, Address: c.address}))
	defer asks.Close()
	if _, err := asks.Of(cred.Identity().Node).Release(t.Context(), overlay.ReleaseRequest{}); overlay.KindOf(err) != overlay.Exhausted {
		t.Errorf("Release = %v, want kind exhausted", err)
	}
}

// rebootedConn is a connection whose peer forgets it when rebooted is set, and resets it when it is
// next used.
type rebootedConn struct {
	net.Conn
	rebooted *atomic.Bool
}

func (c rebootedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.rebooted.Swap(false) {
		return 0, syscall.ECONNRESET
	}
	return n, err
}

func TestRequestSucceedsAfterNodeRebooted(t *testing.T) {
	c := newCluster(t)
	manager, node := c.node(overlay.Manager), c.node(overlay.Worker)
	id := node.Identity().Node
	address := serveHandler(t, HandlerConfig{Credentials: node, LocalNode: fakeNode{}, Address: c.address})
	client := NewNodeClient(manager, nil, address)
	defer client.Close()

	var rebooted atomic.Bool
	client.transport.DialTLSContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		at, _ := address(id)
		conn, err := (&tls.Dialer{Config: manager.ForNode(id)}).DialContext(ctx, "tcp", at.String())
		return rebootedConn{Conn: conn, rebooted: &rebooted}, err
	}

	for _, when := range []string{"before", "after"} {
		if _, err := client.Of(id).Release(t.Context(), overlay.ReleaseRequest{}); err != nil {
			t.Errorf("%s the reboot: %v", when, err)
		}
		rebooted.Store(true)
	}
}
