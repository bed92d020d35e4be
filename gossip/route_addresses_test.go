//go:build !race

package gossip

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

var translatedAddrs = netip.MustParsePrefix("203.0.113.0/24")

// translatedHost is behind 1:1 NAT without hairpin, so connections to its neighbours' public addresses hang.
type translatedHost struct{ *host }

func (h translatedHost) Dial(ctx context.Context, addr string, id overlay.NodeID) (net.Conn, error) {
	if translatedAddrs.Contains(netip.MustParseAddrPort(addr).Addr()) {
		<-ctx.Done()
		return nil, classifyConnect(ctx.Err())
	}
	return h.host.Dial(ctx, addr, id)
}

// startTranslated starts node i with a public address that its neighbours cannot use.
func (w *sim) startTranslated(i int) *peer {
	public := netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)}), gossipAddrOf(i).Port())
	w.trust.Nodes[nodeID(i)] = overlay.Node{ID: nodeID(i), Gossip: public}
	w.configure = func(c *Config, h *host) wire {
		c.Resolve = func(_ context.Context, _, host string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr(host)}, nil
		}
		return translatedHost{h}
	}
	p := w.make(i)
	if err := p.start(p.memberlistConfig()); err != nil {
		w.t.Fatal(err)
	}

	signed := w.nodeRecord(i)
	record, _, err := w.trust.CheckNode(signed)
	if err != nil {
		w.t.Fatal(err)
	}
	record.Gossip, record.Private = public, gossipAddrOf(i).Addr()
	signed.Record = mustSign(w.t, overlay.DomainNodeRecord, keyFor(string(p.Self)), record)
	if err := p.SetSelf(signed); err != nil {
		w.t.Fatal(err)
	}
	return p
}

// A node that has just joined knows its peers from the cluster state before it has their records. That
// must not make it wait for a silent address when another one works.
func TestFirstRecordDoesNotDelayTheRoute(t *testing.T) {
	for _, tc := range []struct {
		name        string
		joinedAt    netip.Addr
		recordAfter time.Duration
	}{
		{
			"record arrives while the join's address is probed",
			gossipAddrOf(0).Addr(),
			100 * time.Millisecond,
		},
		{
			"record arrives while the public address is probed",
			netip.MustParseAddr("203.0.113.1"),
			100 * time.Millisecond,
		},
		{
			"record arrives after the public address has failed",
			netip.MustParseAddr("203.0.113.1"),
			addressTimeout + minRouteRetry - 100*time.Millisecond,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newSim(t, 2)
				defer w.stop()
				manager, joiner := w.startTranslated(0), w.startTranslated(1)
				w.run(manager)
				w.run(joiner)

				joiner.SetHint(manager.Self, netip.AddrPortFrom(tc.joinedAt, 5377).String())
				time.Sleep(tc.recordAfter)
				joiner.AddNodes([]overlay.SignedNode{manager.signedSelf()})
				w.waitFor(addressTimeout/2, "the joiner uses the private address", func() bool {
					return joiner.pair(manager.Self).Addr == manager.host.at.Addr()
				})
			})
		})
	}
}
