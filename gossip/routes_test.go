//go:build !race

package gossip

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// runWithRelays runs a cluster whose nodes can relay for each other.
func runWithRelays(t *testing.T, n int, test func(w *sim)) {
	runUnderlay(t, make([]machine, n), func(u *underlay) {
		u.join()
		test(u.sim)
	})
}

// joinAll starts all nodes, and waits until they know each other.
func (w *sim) joinAll() {
	for i := range w.peers {
		w.start(i)
	}
	for _, p := range w.peers[1:] {
		if err := p.Join(context.Background(), []netip.AddrPort{gossipAddrOf(0)}); err != nil {
			w.t.Fatal(err)
		}
	}
	w.waitFor(time.Minute, "all nodes are alive", func() bool {
		return !slices.ContainsFunc(w.peers, func(p *peer) bool { return p.countAlive() < len(w.peers)-1 })
	})
}

func (p *peer) countAlive() int {
	return len(slices.DeleteFunc(p.Peers(), func(s overlay.PeerStatus) bool { return s.State != "alive" }))
}

func (w *sim) cutPairs(pairs ...[2]int) {
	w.lan.partition(func(from, to overlay.NodeID) bool {
		a, b := slices.Index(w.all, from), slices.Index(w.all, to)
		return slices.Contains(pairs, [2]int{a, b}) || slices.Contains(pairs, [2]int{b, a})
	})
}

func (w *sim) hasOnlyAssumedRoutes() bool {
	return !slices.ContainsFunc(w.peers, func(p *peer) bool {
		return p.life.Err() == nil && p.Paths.Watched()+len(p.PeerRoutes())+len(p.Paths.ChosenRelays()) > 0
	})
}

// Two nodes without a direct path use a member that both reach, then another one, and return to the
// direct path.
func TestPairFallsBackToARelay(t *testing.T) {
	runWithRelays(t, 5, func(w *sim) {
		a, b := w.peers[3], w.peers[4]
		usesRelay := func(relay int) func() bool {
			return func() bool {
				ctx, cancel := context.WithTimeout(context.Background(), time.Second)
				defer cancel()
				return slices.Contains(a.Paths.ChosenRelays(), w.all[relay]) && slices.Contains(b.Paths.ChosenRelays(), w.all[relay]) &&
					a.PeerRoutes()[b.Self].EncryptedOnly && b.PeerRoutes()[a.Self].EncryptedOnly &&
					prober{a.Node}.Ask(ctx, b.Self, pair.ByRoute, "") && a.probe(ctx, b.Self) == nil
			}
		}

		w.cutPairs([2]int{3, 4}, [2]int{0, 4})
		t.Log("relayed after", w.waitFor(time.Minute, "the pair uses node 1", usesRelay(1)))
		time.Sleep(20 * time.Second)
		for range 100 {
			time.Sleep(time.Second)
			if status, _ := a.PeerStatus(b.Self); status.State != "alive" || status.Path.Kind != overlay.PathRelayed {
				t.Fatalf("got %+v", status)
			}
		}

		w.peers[1].stop()
		t.Log("failed over after", w.waitFor(time.Minute, "the pair uses node 2", usesRelay(2)))
		w.lan.heal()
		t.Log("direct after", w.waitFor(time.Minute, "no route is left", w.hasOnlyAssumedRoutes))
	})
}

// A LAN has no route probes, and neither a restart nor packet loss changes a route.
func TestLANNeedsNoRoutes(t *testing.T) {
	runWithRelays(t, 4, func(w *sim) {
		expect := func(what string, holds func() bool) {
			for range 1200 {
				time.Sleep(100 * time.Millisecond)
				if !holds() {
					t.Fatal(what)
				}
			}
		}
		keepsRoutes := func() bool {
			return !slices.ContainsFunc(w.peers, func(p *peer) bool { return len(p.PeerRoutes()) > 0 })
		}
		expect("an idle cluster probes routes", w.hasOnlyAssumedRoutes)

		w.peers[3].stop()
		expect("a stopped daemon changed a route", keepsRoutes)
		if !w.hasOnlyAssumedRoutes() {
			t.Error("a node that is down for everyone is still probed")
		}
		w.lan.loss = 0.05
		expect("packet loss changed a route", keepsRoutes)
	})
}

// A node that is joined by a name is found again when the name follows its address, but not at an
// address where another node responds.
func TestNameIsResolvedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 3)
		defer w.stop()
		var current atomic.Pointer[netip.Addr]
		current.Store(new(gossipAddrOf(0).Addr()))
		w.configure = func(c *paths.Config, h *host) wire {
			c.Resolve = func(context.Context, string) ([]netip.Addr, error) {
				return []netip.Addr{*current.Load()}, nil
			}
			return h
		}
		w.joinAll()
		home, worker := w.peers[0], w.peers[1]
		worker.Paths.SetHint(home.Self, "home.test:5377")

		moved := netip.MustParseAddrPort("203.0.113.9:5378")
		w.lan.mu.Lock()
		delete(w.lan.hosts, hostPort(gossipAddrOf(0)))
		w.lan.hosts[hostPort(moved)] = home.host
		w.lan.mu.Unlock()
		current.Store(new(gossipAddrOf(2).Addr()))
		time.Sleep(time.Hour)
		if r := worker.Paths.Pair(home.Self).Route; r.Addr.IsValid() {
			t.Fatalf("the worker trusts the name: %+v", r)
		}

		current.Store(new(moved.Addr()))
		w.waitFor(10*time.Second, "the worker has found the new address", func() bool {
			status, _ := worker.PeerStatus(home.Self)
			return status.Addr == moved.String() && status.Suspended.IsZero()
		})
		if saved := worker.Paths.Saved(); saved.Routes[home.Self] != (pair.Route{Addr: moved.Addr(), ControlPort: 5377}) {
			t.Errorf("saved %+v", saved)
		}
	})
}

// No peer is suspected at any distance, even if that changes suddenly, and its round trip is current.
func TestDistantPeersStayAlive(t *testing.T) {
	for _, rtt := range []time.Duration{560 * time.Millisecond, 700 * time.Millisecond} {
		runWithRelays(t, 3, func(w *sim) {
			w.lan.delay = rtt / 2
			for range 3000 {
				time.Sleep(100 * time.Millisecond)
				for _, p := range w.peers {
					if p.countAlive() != 2 || len(p.PeerRoutes()) > 0 {
						t.Fatalf("at %s: %+v", rtt, p.Peers())
					}
				}
			}
			for _, s := range w.peers[0].Peers() {
				if s.RTT < rtt || time.Since(s.LastProbe) > 10*time.Second {
					t.Errorf("at %s: %+v", rtt, s)
				}
			}
		})
	}
}

// A known address is used before a slow lookup ends, and the name's address afterwards.
func TestSlowLookupDelaysNoProbe(t *testing.T) {
	const lookupTime = 6 * time.Second
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 2)
		defer w.stop()
		moved := netip.MustParseAddrPort("203.0.113.9:5378")
		w.configure = func(c *paths.Config, h *host) wire {
			c.Resolve = func(ctx context.Context, _ string) ([]netip.Addr, error) {
				if err := pause(ctx, lookupTime); err != nil {
					return nil, err
				}
				return []netip.Addr{moved.Addr()}, nil
			}
			return h
		}
		w.joinAll()
		home, worker := w.peers[0], w.peers[1]

		worker.Paths.Restore(pair.Saved{
			Routes: map[overlay.NodeID]pair.Route{home.Self: {Mode: pair.Indirect}},
			Hints:  map[overlay.NodeID]string{home.Self: "home.test:5377"},
		})
		w.waitFor(lookupTime/4, "the route is direct", func() bool { return worker.Paths.Pair(home.Self).IsDirect() })

		w.lan.mu.Lock()
		delete(w.lan.hosts, hostPort(gossipAddrOf(0)))
		w.lan.hosts[hostPort(moved)] = home.host
		w.lan.mu.Unlock()
		w.waitFor(lookupTime+2*time.Second, "the route follows the name", func() bool {
			return worker.Paths.Pair(home.Self).Addr == moved.Addr()
		})
	})
}
