package sharedip

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

var (
	sharedIP      = netip.MustParseAddr("10.1.0.50")
	sharedAllow   = overlay.Allowance{Addresses: []netip.Addr{sharedIP}}
	sharedNetwork = overlay.Network{NetworkSpec: overlay.NetworkSpec{Allow: sharedAllow}}
)

// modelNode is a node with one workload, and one peer.
type modelNode struct {
	endpoint plan.Endpoint
	unread   []datapath.Announced
	remote   []*overlay.Claim
	known    KnownTurns
}

func newModelNodes() [2]*modelNode {
	return [2]*modelNode{
		{endpoint: plan.Endpoint{ID: "e1", MAC: overlay.MAC{2, 1}, Allow: sharedAllow}},
		{endpoint: plan.Endpoint{ID: "e2", MAC: overlay.MAC{2, 2}, Allow: sharedAllow}},
	}
}

func (n *modelNode) receive(unsolicited bool, now time.Time) {
	mac := datapath.MAC(n.endpoint.MAC)
	n.unread = append(n.unread, datapath.Announced{IP: sharedIP, MAC: mac, Unsolicited: unsolicited, Arrived: now})
}

func (n *modelNode) handle() {
	batch := Announcements{All: n.unread, MayRenew: true, Unresponsive: func(netip.Addr, overlay.MAC) bool { return false }}
	for _, taken := range batch.Taken(sharedNetwork, []plan.Endpoint{n.endpoint}, n.remote, &n.known) {
		n.endpoint.Taken = taken
	}
	n.unread = nil
}

func (n *modelNode) learnFrom(peer *modelNode, now time.Time) {
	e := peer.endpoint
	n.remote = []*overlay.Claim{{Record: overlay.Record{Owner: "peer", Endpoint: e.ID, MAC: e.MAC, Taken: e.Taken}}}
	n.known.Update(n.remote, now)
}

func (n *modelNode) owner() overlay.EndpointID {
	return plan.AddressOwners(sharedNetwork, []plan.Endpoint{n.endpoint}, n.remote)[sharedIP].Endpoint
}

// The last announcement wins, however late the nodes handle frames and receive each other's records.
func TestLastAnnouncementWins(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes, now := newModelNodes(), time.Unix(1000, 0)
		last := nodes[0]
		last.receive(true, now)
		for range 30 {
			now = now.Add(2 * time.Millisecond)
			i := rapid.IntRange(0, 1).Draw(t, "node")
			switch rapid.SampledFrom([]string{"announce", "reply", "handle", "learn"}).Draw(t, "step") {
			case "announce":
				last = nodes[i]
				for range 5 { // as keepalived does
					last.receive(true, now)
				}
			case "reply":
				nodes[i].receive(false, now)
			case "handle":
				nodes[i].handle()
			case "learn":
				nodes[i].learnFrom(nodes[1-i], now)
			}
		}

		nodes[0].handle()
		nodes[1].handle()
		for i, n := range nodes {
			if n.learnFrom(nodes[1-i], now); n.owner() != last.endpoint.ID {
				t.Fatalf("the owner on node %d is %s, want %s", i, n.owner(), last.endpoint.ID)
			}
		}
	})
}

// An announcement beats a turn that the node knew before, whatever the other node's clock shows.
func TestAnnouncementBeatsKnownTurn(t *testing.T) {
	for _, skew := range []time.Duration{-time.Hour, 0, 15 * time.Millisecond, time.Hour} {
		nodes, start := newModelNodes(), time.Unix(10_000, 0)
		node, peer := nodes[0], nodes[1]
		peer.receive(true, start.Add(skew))
		peer.handle()

		node.learnFrom(peer, start.Add(5*time.Millisecond))
		node.receive(true, start.Add(10*time.Millisecond))
		node.learnFrom(peer, start.Add(20*time.Millisecond))
		node.handle()
		if node.owner() != node.endpoint.ID {
			t.Errorf("with a skew of %s, the address stays with the peer", skew)
		}
	}
}

// listenForAMinute runs a listener that receives one announcement from mac, and then a number of replies.
func listenForAMinute(t *testing.T, l Listener, mac datapath.MAC, replies int) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	l.Log = slog.New(slog.DiscardHandler)
	l.Listen = func(ctx context.Context, _ datapath.ListenPoint, report func(datapath.Announced)) error {
		for i := range 1 + replies {
			report(datapath.Announced{IP: sharedIP, MAC: mac, Unsolicited: i == 0, Arrived: time.Now()})
			time.Sleep(time.Second)
		}
		<-ctx.Done()
		return nil
	}
	l.listenIn(ctx, "", datapath.ListenPoint{Addrs: sharedAllow.Addresses}, make(chan struct{}))
}

func TestOnlySilentOwnerIsUnresponsive(t *testing.T) {
	for name, c := range map[string]struct {
		replies int
		stall   time.Duration
		want    time.Duration // until it is unresponsive, or 0 for never
	}{
		"a silent owner":  {0, 0, 4 * time.Second},
		"a stalled agent": {600, 5 * time.Second, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			mac, start := overlay.MAC{2, 1}, time.Now()
			var got time.Duration
			handle := func(ctx context.Context, _ overlay.NetworkID, a Announcements) Owners {
				time.Sleep(c.stall)
				if got == 0 && ctx.Err() == nil && a.Unresponsive(sharedIP, mac) {
					got = time.Since(start)
				}
				return nil
			}
			listenForAMinute(t, Listener{Handle: handle}, datapath.MAC(mac), c.replies)
			if got != c.want {
				t.Errorf("%s: unresponsive after %s, want %s", name, got, c.want)
			}
		})
	}
}

func TestCachesAreCorrected(t *testing.T) {
	local, remote := datapath.MAC{2, 1}, datapath.MAC{2, 2}
	for name, c := range map[string]struct {
		owner    datapath.MAC
		failures int
		want     []datapath.MAC
	}{
		"the announcement wins":  {local, 0, nil},
		"the announcement loses": {remote, 0, []datapath.MAC{remote}},
		"a correction fails":     {remote, 1, []datapath.MAC{remote, remote}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var sent []datapath.MAC
			listenForAMinute(t, Listener{
				Handle: func(context.Context, overlay.NetworkID, Announcements) Owners {
					return Owners{sharedIP: {MAC: overlay.MAC(c.owner)}}
				},
				Announce: func(_ datapath.ListenPoint, _ netip.Addr, mac datapath.MAC) error {
					if sent = append(sent, mac); len(sent) <= c.failures {
						return errors.New("no buffer space")
					}
					return nil
				},
			}, local, 10)
			if !slices.Equal(sent, c.want) {
				t.Errorf("%s: announced %v, want %v", name, sent, c.want)
			}
		})
	}
}
