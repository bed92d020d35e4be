package punch

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"
)

func TestPathChoice(t *testing.T) {
	const punched, notNATed, peerNotNATed = "hole punching succeeded", "this node is not behind NAT", "the peer is not behind NAT"
	const symmetric, peerSymmetric = "this node is behind symmetric NAT", "the peer is behind symmetric NAT"
	const blocked, peerBlocked = "UDP is blocked between this node and the relays", "UDP is blocked between the peer and the relays"
	shared := &router{random: true}
	for _, tc := range []struct {
		name             string
		a, b             *router
		direct           bool
		reasonA, reasonB string
	}{
		{"both masquerade", &router{}, &router{}, true, punched, punched},
		{"no input filters", &router{unfiltered: true}, &router{unfiltered: true}, true, punched, punched},
		{"one public", nil, &router{unfiltered: true}, true, notNATed, peerNotNATed},
		{"symmetric and public", &router{random: true}, nil, true, peerNotNATed, notNATed},
		{"one router for both", shared, shared, true, "same private network", "same private network"},
		{"one symmetric", &router{random: true}, &router{}, false, symmetric, peerSymmetric},
		{"both symmetric", &router{random: true}, &router{random: true}, false, symmetric, symmetric},
		{"UDP blocked", &router{noUDP: true}, &router{unfiltered: true}, false, blocked, peerBlocked},
		{"UDP blocked and public", nil, &router{noUDP: true}, false, peerBlocked, blocked},
	} {
		t.Run(tc.name, func(t *testing.T) {
			n := newNetwork(t, tc.a, tc.b)
			if tc.direct {
				n.within(time.Second, "direct", n.direct)
				n.stays(10*time.Minute, "direct", n.direct)
			} else {
				n.stays(10*time.Minute, "relayed", n.relayed)
			}
			n.checkReason(n.a, tc.reasonA)
			n.checkReason(n.b, tc.reasonB)
			if s := n.a.path.Status(n.now); s.Loss != 0 || s.RTT == 0 || s.RTT > 4*oneWay {
				t.Errorf("status = %+v, want a round-trip time and no loss", s)
			}
			if perSecond := float64(n.a.sent) / 600; perSecond > 5 {
				t.Errorf("sent %.1f packets per second, want at most 5", perSecond)
			}
		})
	}
}

// Whenever the second node starts, no probe reaches a router before that router's own host has sent one.
func TestStartOrderCausesNoCollision(t *testing.T) {
	for delay := time.Duration(0); delay < 8*time.Second; delay += 70 * time.Millisecond {
		n := newNetwork(t, &router{unfiltered: true}, &router{unfiltered: true})
		n.b.stopped = true
		n.stays(delay, "relayed", n.relayed)
		n.restart(n.b)
		n.within(time.Second, "direct", n.direct)
	}
}

func TestTwoNATsInARow(t *testing.T) {
	n := newNetwork(t, &router{hops: 1, unfiltered: true}, &router{hops: 1, unfiltered: true})
	n.within(5*time.Minute, "direct", n.direct)
}

func directNetwork(t *testing.T, a, b *router) *network {
	n := newNetwork(t, a, b)
	n.within(time.Second, "direct", n.direct)
	n.stays(10*time.Second, "direct", n.direct)
	return n
}

func dropAll(Packet) bool { return true }

func TestFailureFallsBackAndRecovers(t *testing.T) {
	for outage, recovery := range map[time.Duration]time.Duration{0: time.Second, 10 * time.Minute: 70 * time.Second} {
		n := directNetwork(t, &router{unfiltered: true}, &router{unfiltered: true})
		n.drop = dropAll
		n.within(2*time.Second, "relayed", n.relayed)
		n.checkReason(n.a, "the direct path failed")
		n.stays(outage, "relayed", n.relayed)
		n.drop = nil
		n.within(recovery, "direct", n.direct)
	}
}

func TestOneWayFailure(t *testing.T) {
	n := directNetwork(t, &router{}, &router{})
	n.drop = func(p Packet) bool { return p.Dest.Addr() == n.b.router.addr }
	n.within(2*time.Second, "relayed", n.relayed)
	n.stays(time.Minute, "relayed", n.relayed)
}

func TestNewPublicAddress(t *testing.T) {
	for _, peer := range []*router{nil, {}} {
		n := directNetwork(t, &router{}, peer)
		moved := netip.MustParseAddr("198.51.100.1")
		n.a.router.addr, n.a.router.flows = moved, nil
		n.within(3*time.Second, "direct to the new address", func() bool {
			return n.direct() && n.b.path.Direct().Addr() == moved
		})
	}
}

// WireGuard keeps forwarding without the daemon, so neither side may leave the direct path.
func TestStoppedDaemonKeepsDirectPath(t *testing.T) {
	n := directNetwork(t, &router{}, &router{})
	before := n.b.path.Direct()
	n.b.stopped = true
	n.stays(25*time.Second, "direct", n.direct)
	if s := n.a.path.Status(n.now); s.Loss != 1 {
		t.Errorf("status = %+v, want complete loss", s)
	}
	n.restart(n.b)
	n.b.path.Adopt(n.now, before)
	n.drop = dropAll // the relay answers first
	n.stays(400*time.Millisecond, "direct", n.direct)
	n.drop = nil
	n.stays(time.Minute, "direct", n.direct)
	n.checkReason(n.a, "hole punching succeeded")
}

func TestDirectPathNeedsNoRelay(t *testing.T) {
	n := directNetwork(t, &router{}, &router{})
	n.noRelay = true
	n.stays(5*time.Minute, "direct", n.direct)

	n = newNetwork(t, &router{}, nil)
	n.noRelay = true
	n.within(time.Second, "direct", n.direct)
}

func TestPathThatDropsLargePacketsIsNotUsed(t *testing.T) {
	n := newNetwork(t, &router{}, nil)
	n.drop = func(p Packet) bool { return p.Full }
	n.stays(time.Minute, "relayed", n.relayed)
	n.checkReason(n.a, "direct probes get no reply")
}

func TestLossIsMeasuredAndTolerated(t *testing.T) {
	n := directNetwork(t, &router{}, &router{})
	random := rand.New(rand.NewPCG(1, 2))
	n.drop = func(Packet) bool { return random.IntN(10) == 0 }
	n.stays(10*time.Minute, "direct", n.direct)
	if loss := n.a.path.Status(n.now).Loss; loss < 0.08 || loss > 0.32 {
		t.Errorf("loss = %.2f, want about 0.19 for 10%% in each direction", loss)
	}
}

func TestReplayedPongIsIgnored(t *testing.T) {
	p, peer, other := NewPath(1), at("203.0.113.2:5379"), at("198.51.100.9:5379")
	pong := p.Receive(start, Message{Kind: Ping}, peer)[0].Reply(at("203.0.113.1:5379"))
	if p.Receive(start, pong, other); p.Direct().IsValid() {
		t.Fatalf("a reply from another address made the path direct to %v", p.Direct())
	}
	if p.Receive(start, pong, peer); p.Direct() != peer {
		t.Fatalf("the path is %v, want %v", p.Direct(), peer)
	}
	later := start.Add(time.Second)
	if p.Receive(later, pong, peer); !p.silentFor(later, overdueAfter) {
		t.Error("a duplicate reply kept the path alive")
	}
}
