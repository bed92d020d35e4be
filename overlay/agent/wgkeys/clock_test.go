//go:build linux

package wgkeys

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

// recoveryTime covers the silence, the next comparison of clocks, and the switch of devices.
const recoveryTime = 30 * time.Second

// simPeer is a peer to which the node sends all the time.
type simPeer struct {
	lead      time.Duration
	isBlocked [2]bool                       // the UDP port of each device
	isStopped bool                          // its daemon
	known     [2]overlay.WireGuardKey       // the node's keys, as its daemon last saw them
	ignored   map[overlay.WireGuardKey]bool // keys from which it has seen a later initiation
	device    int                           // the node's route to it
	lost      time.Duration                 // the total time without traffic
}

// simNode runs a Rotator in virtual time, with simulated peers in place of the kernel.
type simNode struct {
	*Rotator
	t            *testing.T
	replacements int

	peersMu sync.Mutex
	peers   map[overlay.NodeID]*simPeer
	asked   int
}

func simulate(t *testing.T, name string, test func(*testing.T, *simNode)) {
	t.Run(name, func(t *testing.T) {
		db, err := store.Open(filepath.Join(t.TempDir(), "node.db"), "self")
		if err != nil {
			t.Fatal(err)
		}
		defer db.Close()

		synctest.Test(t, func(t *testing.T) {
			n := &simNode{t: t, peers: map[overlay.NodeID]*simPeer{}}
			n.Rotator = &Rotator{rotated: make(chan struct{}), cfg: Config{
				Store: db, Ports: make([]uint16, 2), Log: slog.New(slog.DiscardHandler),
				Nodes: n.nodes, ClockLead: n.clockLead,
				IsUp: n.isUp,
			}}
			n.use(tunnel.New(time.Now(), generateKey))
			n.announced = n.public
			go n.compareWithSilentPeers(t.Context())
			time.Sleep(stepInterval / 2) // between the ticks of that goroutine
			test(t, n)
		})
	})
}

func (n *simNode) nodes() map[overlay.NodeID]overlay.NodeRecord {
	n.peersMu.Lock()
	defer n.peersMu.Unlock()
	records := map[overlay.NodeID]overlay.NodeRecord{}
	for id := range n.peers {
		records[id] = overlay.NodeRecord{}
	}
	return records
}

func (n *simNode) isUp(id overlay.NodeID) bool {
	n.peersMu.Lock()
	defer n.peersMu.Unlock()
	return !n.peers[id].isStopped
}

func (n *simNode) clockLead(_ context.Context, id overlay.NodeID) (time.Duration, bool) {
	n.peersMu.Lock()
	defer n.peersMu.Unlock()
	n.asked++
	return n.peers[id].lead, !n.peers[id].isStopped
}

func (n *simNode) add(p simPeer) *simPeer {
	n.peersMu.Lock()
	defer n.peersMu.Unlock()
	p.known, p.ignored = n.public, map[overlay.WireGuardKey]bool{}
	n.peers[overlay.NodeID(fmt.Sprint("n", len(n.peers)))] = &p
	return &p
}

func (n *simNode) addBlocked(lead time.Duration) *simPeer {
	return n.add(simPeer{lead: lead, isBlocked: [2]bool{true, true}})
}

// returnToSnapshot has the effect of a snapshot of the given age that holds the node's present state.
func (n *simNode) returnToSnapshot(age time.Duration) {
	for _, p := range n.peers {
		p.lead += age
		p.ignored[n.public[0]], p.ignored[n.public[1]] = true, true
	}
}

func (n *simNode) reaches(p *simPeer, device int) bool {
	return !p.isBlocked[device] && p.known[device] == n.public[device] && !p.ignored[n.public[device]]
}

// run does the work of Run and of the agent.
func (n *simNode) run(d time.Duration) {
	for range d / stepInterval {
		n.poll()
		before := n.keys
		if _, err := n.step(time.Now()); err != nil {
			n.t.Fatal(err)
		}
		if !n.keys.RenewBefore.Equal(before.RenewBefore) {
			n.replacements++
		}
		time.Sleep(stepInterval)
		synctest.Wait()
	}
}

func (n *simNode) poll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peersMu.Lock()
	defer n.peersMu.Unlock()

	n.announced = n.public
	target, _ := tunnel.Choose(n.advertised(), overlay.WireGuard{}, tunnel.Session{})
	n.sessions = map[overlay.NodeID]tunnel.Session{}
	for id, p := range n.peers {
		if !p.isStopped {
			p.known = n.public
		}
		if n.reaches(p, target) {
			p.device = target
		}

		s := tunnel.Session{Routed: true, Device: p.device}
		s.Asked[p.device] = true
		if n.reaches(p, p.device) {
			s.Alive[p.device] = true
			s.Received[p.device], s.Keys[p.device] = true, tunnel.Pair{Self: n.public[p.device]}
		} else {
			p.lost += stepInterval
		}
		n.sessions[id] = s
	}
	n.unanswered = nextSilences(n.unanswered, n.sessions, time.Now())
}

func (n *simNode) checkReplacements(atMost int) {
	n.t.Helper()
	if n.replacements > atMost {
		n.t.Errorf("the keys were replaced %d times, want at most %d", n.replacements, atMost)
	}
}

func (n *simNode) checkRecovers(p *simPeer) {
	n.t.Helper()
	n.run(recoveryTime)
	if !n.reaches(p, p.device) {
		n.t.Errorf("a peer is still unreachable after %s", recoveryTime)
	}
}

func (n *simNode) checkKeptTraffic(p *simPeer) {
	n.t.Helper()
	if p.lost > 0 {
		n.t.Errorf("a peer was unreachable for %s", p.lost)
	}
}

func TestSilentPeersWithWrongClocks(t *testing.T) {
	simulate(t, "two peers", func(t *testing.T, n *simNode) {
		n.addBlocked(30 * time.Second)
		n.addBlocked(90 * time.Second)
		stopped, running := n.add(simPeer{isStopped: true}), n.add(simPeer{})
		n.run(30 * time.Minute)
		n.checkReplacements(1)
		n.checkKeptTraffic(stopped)

		stopped.isStopped = false
		n.run(recoveryTime)
		if n.rotating() {
			t.Error("the replacement has not finished after the daemon's return")
		}
		n.checkKeptTraffic(stopped)
		n.checkKeptTraffic(running)
	})

	simulate(t, "a thousand peers", func(t *testing.T, n *simNode) {
		for i := range 1000 {
			n.addBlocked(time.Duration(i) * time.Minute)
		}
		const duration = 3 * time.Minute
		n.run(duration)
		n.checkReplacements(1)
		if limit := 8 * int(duration/pollInterval); n.asked > limit {
			t.Errorf("asked for a clock %d times, want at most %d", n.asked, limit)
		}
	})

	simulate(t, "one after another", func(t *testing.T, n *simNode) {
		for i := range 10 {
			n.addBlocked(time.Duration(i+1) * time.Minute)
			n.run(3 * time.Minute)
		}
		n.checkReplacements(1)
	})

	simulate(t, "a lead that is unknown at first", func(t *testing.T, n *simNode) {
		n.addBlocked(30 * time.Second)
		late := n.addBlocked(90 * time.Second)
		late.isStopped = true
		n.run(5 * time.Minute)
		late.isStopped = false
		n.run(5 * time.Minute)
		n.checkReplacements(1)
	})

	simulate(t, "a drifting clock", func(t *testing.T, n *simNode) {
		p := n.addBlocked(time.Minute)
		for range 30 {
			p.lead += time.Second
			n.run(time.Minute)
		}
		n.checkReplacements(1)
	})

	simulate(t, "a jumping clock", func(t *testing.T, n *simNode) {
		p, stopped := n.addBlocked(0), n.add(simPeer{isStopped: true})
		for range 90 {
			p.lead += time.Minute
			n.run(20 * time.Second)
		}
		n.checkReplacements(6)
		n.checkKeptTraffic(stopped)
	})

	simulate(t, "right clocks", func(t *testing.T, n *simNode) {
		n.addBlocked(0)
		n.addBlocked(-time.Hour)
		n.add(simPeer{lead: time.Hour}) // it answers
		n.run(5 * time.Minute)
		n.checkReplacements(0)
	})
}

func TestReturnToSnapshot(t *testing.T) {
	for name, addOthers := range map[string]func(*simNode){
		"one peer":       func(*simNode) {},
		"blocked peers":  func(n *simNode) { n.addBlocked(30 * time.Second); n.addBlocked(90 * time.Second) },
		"a stopped peer": func(n *simNode) { n.add(simPeer{isStopped: true}) }, // no replacement can finish
	} {
		simulate(t, "twice, with "+name, func(t *testing.T, n *simNode) {
			p := n.add(simPeer{})
			addOthers(n)
			for range 2 {
				n.run(3 * time.Minute)
				before := n.replacements
				n.returnToSnapshot(time.Hour)
				n.checkRecovers(p)
				n.run(3 * time.Minute)
				n.checkReplacements(before + 1)
			}
		})
	}

	simulate(t, "among silent peers whose clocks agree with the node's", func(t *testing.T, n *simNode) {
		p := n.add(simPeer{})
		for range 7 {
			n.add(simPeer{lead: -time.Hour})
		}
		n.returnToSnapshot(time.Hour)
		n.checkRecovers(p)
	})

	simulate(t, "with the second port blocked", func(t *testing.T, n *simNode) {
		p := n.add(simPeer{isBlocked: [2]bool{1: true}})
		n.returnToSnapshot(time.Hour)
		n.checkRecovers(p)
	})

	simulate(t, "with the second port blocked and a stopped peer", func(t *testing.T, n *simNode) {
		p := n.add(simPeer{isBlocked: [2]bool{1: true}})
		n.add(simPeer{isStopped: true})
		n.returnToSnapshot(24 * time.Hour)
		n.checkRecovers(p)
	})
}
