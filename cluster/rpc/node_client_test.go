package rpc

import (
	"context"
	"net/netip"
	"strings"
	"sync"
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
