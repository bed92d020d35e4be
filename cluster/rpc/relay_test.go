package rpc

import (
	"context"
	"net"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A relay cannot substitute another node, because TLS runs end to end.
func TestGreetThroughRelay(t *testing.T) {
	c := newCluster(t)
	nated, other := c.serve(overlay.Worker, nil), c.serve(overlay.Worker, nil)
	id := nated.cred.Identity().Node
	greet := func(d Dialer) error {
		_, err := d.Greet(t.Context(), c.node(overlay.Worker), id, netip.AddrPortFrom(overlay.RelayedAddr(id), 5377))
		return err
	}
	relayTo := func(at netip.AddrPort) Dialer {
		return func(ctx context.Context, _ overlay.NodeID, _ netip.AddrPort) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", at.String())
		}
	}
	if err := greet(relayTo(nated.at().Control)); err != nil {
		t.Error(err)
	}
	if err := greet(relayTo(other.at().Control)); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("relay to another node: got %v, want a refusal", err)
	}
	if greet(nil) == nil {
		t.Error("a NATed node was reached without a relay")
	}
}
