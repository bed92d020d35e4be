package tunnel

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func TestChoose(t *testing.T) {
	var steady overlay.WireGuard
	steady.Tunnels[0].Key, steady.Tunnels[1].Key = overlay.WireGuardKey{1}, overlay.WireGuardKey{2}
	leaves0, leaves1, renewed := steady, steady, steady
	renewed.Tunnels[0].Key = overlay.WireGuardKey{3}
	both := [2]Pair{Between(steady, steady, 0), Between(steady, steady, 1)}
	only0, only1 := [2]Pair{both[0]}, [2]Pair{1: both[1]}
	leaves0.Tunnels[0].Leaving, leaves1.Tunnels[1].Leaving = true, true
	for _, tt := range []struct {
		name        string
		self, peer  overlay.WireGuard
		s           Session
		now, wanted int
	}{
		{"a new peer", steady, steady, Session{}, 0, 0},
		{"a new peer that is leaving a device", steady, leaves0, Session{}, 1, 1},
		{"nothing to do", steady, steady, Session{Routed: true}, 0, 0},
		{"no session on the target yet", leaves0, steady, Session{Routed: true, Made: only0}, 0, 1},
		{"a session is established", leaves0, steady, Session{Routed: true, Made: both}, 1, 1},
		{"the peer requests the switch", steady, leaves0, Session{Routed: true, Made: both}, 1, 1},
		{"switching back", steady, steady, Session{Routed: true, By: 1, Made: both}, 0, 0},
		{"no switch back without a session", steady, steady, Session{Routed: true, By: 1, Made: only1}, 1, 0},
		{"no switch back on a session with an old key", steady, renewed, Session{Routed: true, By: 1, Made: both}, 1, 0},
		{"the nodes leave different devices", leaves0, leaves1, Session{Routed: true, Made: both}, 1, 1},
	} {
		if now, wanted := Choose(tt.self, tt.peer, tt.s); now != tt.now || wanted != tt.wanted {
			t.Errorf("%s: got device %d and target %d; want %d and %d", tt.name, now, wanted, tt.now, tt.wanted)
		}
		if now, wanted := Choose(tt.peer, tt.self, tt.s); now != tt.now || wanted != tt.wanted {
			t.Errorf("%s: the other side chooses %d, %d", tt.name, now, wanted)
		}
	}
}

func TestDueAndBegin(t *testing.T) {
	n := byte(0)
	k := New(start, func() [32]byte { n++; return [32]byte{n} })
	if _, renewing := k.Renewing(); renewing || k.Due(start.Add(Age-1)) || !k.Due(start.Add(Age)) || k.Private[0] == k.Private[1] {
		t.Errorf("new keys: %+v", k)
	}
	k.Begin(start.Add(-time.Hour)) // the clock was set back
	if d, renewing := k.Renewing(); !renewing || d != 0 {
		t.Errorf("device %d, %v", d, renewing)
	}
}

// node is one of two simulated nodes that receive each other's records with a delay.
type node struct {
	keys  Keys
	rot   Rotation
	last  byte
	heard []overlay.WireGuard // the peer's records; the first is in effect
	late  int                 // seconds since it last received one
	by    int                 // the device that it sends on
	seen  Session             // at the last poll
	odd   int                 // seconds for which that device has had no session
}

func (n *node) draw() [32]byte { n.last++; return [32]byte{n.last} }

func (n *node) says() (w overlay.WireGuard) {
	for i := range w.Tunnels {
		w.Tunnels[i] = overlay.Tunnel{Key: n.keys.Private[i], Leaving: n.keys.Leaving[i]}
	}
	return w
}

// session reports whether both nodes know each other's current key for a device.
func session(a, b *node, device int) bool {
	return a.heard[0].Tunnels[device].Key == b.keys.Private[device] && b.heard[0].Tunnels[device].Key == a.keys.Private[device]
}

// Two nodes rotate their keys at random times, and learn of each other's changes up to three
// seconds late. While one rotates, neither sends on the device whose key is replaced. If both
// rotate at once, one may do so, but for much less than the minute for which its packets are still
// accepted.
func TestRotationLosesNoPackets(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := [2]*node{{}, {last: 100}}
		for _, n := range nodes {
			n.keys = New(start, n.draw)
		}
		nodes[0].heard, nodes[1].heard = []overlay.WireGuard{nodes[1].says()}, []overlay.WireGuard{nodes[0].says()}
		for second := range 400 {
			now := start.Add(time.Duration(second+1) * time.Second)
			for i, n := range nodes {
				other := nodes[1-i]
				if second < 100 && rapid.IntRange(0, 30).Draw(t, "rotate") == 0 {
					n.keys.Begin(now)
				}
				n.hear(t)
				n.choose(t, other) // using the previous poll
				n.look(other)
				n.choose(t, other)
				if n.odd++; session(n, other, n.by) {
					n.odd = 0
				}
				if n.odd > 15 {
					t.Fatalf("second %d: node %d has had no session on device %d for %d s", second, i, n.by, n.odd)
				}
				before := n.keys
				next, late, ok := n.rot.Step(n.keys, now, map[overlay.NodeID]Session{"other": n.seen}, n.draw)
				if !ok {
					continue
				}
				n.keys = next
				n.choose(t, other)
				other.heard = append(other.heard, n.says())
				_, both := other.keys.Renewing()
				for d := range next.Private {
					if next.Private[d] != before.Private[d] && !both && (other.by == d || n.by == d || len(late) > 0) {
						t.Fatalf("second %d: node %d replaced the key of device %d while it sends on %d and the peer on %d; late peers: %v", second, i, d, n.by, other.by, late)
					}
				}
			}
		}
		for i, n := range nodes {
			if d, renewing := n.keys.Renewing(); renewing || slices.Contains(n.keys.Leaving[:], true) || n.by != 0 {
				t.Errorf("node %d is not done: device %d of %+v", i, d, n.keys)
			}
		}
	})
}

func (n *node) look(other *node) {
	n.seen = Session{Routed: true, By: n.by}
	for i := range n.seen.Made {
		if session(n, other, i) {
			n.seen.Made[i] = Between(n.says(), n.heard[0], i)
		}
	}
}

// choose switches to the target device if the node believes that it has a session there. Its last
// poll may be a second old, and either key may have changed since.
func (n *node) choose(t *rapid.T, other *node) {
	was := n.by
	n.by, _ = Choose(n.says(), n.heard[0], n.seen)
	if n.seen.By = n.by; n.by != was && n.heard[0].Tunnels[n.by].Key == other.keys.Private[n.by] && !session(n, other, n.by) {
		t.Fatalf("switched to device %d, which has no session", n.by)
	}
}

func (n *node) hear(t *rapid.T) {
	if n.late++; len(n.heard) > 1 && (n.late >= 3 || rapid.Bool().Draw(t, "hears")) {
		n.heard, n.late = n.heard[len(n.heard)-1:], 0
	}
}

func TestRotationTimesOutOnStuckPeer(t *testing.T) {
	var r Rotation
	k := New(start, (&node{}).draw)
	k.Begin(start)
	stuck := map[overlay.NodeID]Session{"b": {Routed: true, Made: [2]Pair{{overlay.WireGuardKey{1}, overlay.WireGuardKey{2}}}}}
	for now, steps := start, 0; ; now = now.Add(time.Second) {
		next, late, ok := r.Step(k, now, stuck, (&node{last: 9}).draw)
		if !ok {
			continue
		}
		k = next
		if steps++; steps == 1 {
			continue // the first step only marks the device as leaving
		}
		if waited := now.Sub(start); waited != drainTimeout || !slices.Equal(late, []overlay.NodeID{"b"}) || k.Private[0][0] != 10 {
			t.Errorf("after %v: late %v, key %v", waited, late, k.Private[0])
		}
		return
	}
}
