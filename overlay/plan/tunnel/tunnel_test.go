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
	both := [2]Pair{PairOf(steady, steady, 0), PairOf(steady, steady, 1)}
	only0, only1 := [2]Pair{both[0]}, [2]Pair{1: both[1]}
	leaves0.Tunnels[0].Leaving, leaves1.Tunnels[1].Leaving = true, true
	for _, tt := range []struct {
		name        string
		self, peer  overlay.WireGuard
		s           Session
		now, target int
	}{
		{"a new peer", steady, steady, Session{}, 0, 0},
		{"a new peer that is leaving a device", steady, leaves0, Session{}, 1, 1},
		{"nothing to do", steady, steady, Session{Routed: true}, 0, 0},
		{"no session on the target yet", leaves0, steady, Session{Routed: true, Keys: only0}, 0, 1},
		{"a session is established", leaves0, steady, Session{Routed: true, Keys: both}, 1, 1},
		{"the peer requests the switch", steady, leaves0, Session{Routed: true, Keys: both}, 1, 1},
		{"switching back", steady, steady, Session{Routed: true, Device: 1, Keys: both}, 0, 0},
		{"no switch back without a session", steady, steady, Session{Routed: true, Device: 1, Keys: only1}, 1, 0},
		{"no switch back on a session with an old key", steady, renewed, Session{Routed: true, Device: 1, Keys: both}, 1, 0},
		{"the nodes leave different devices", leaves0, leaves1, Session{Routed: true, Keys: both}, 1, 1},
	} {
		if now, target := Choose(tt.self, tt.peer, tt.s); now != tt.now || target != tt.target {
			t.Errorf("%s: got device %d and target %d; want %d and %d", tt.name, now, target, tt.now, tt.target)
		}
		if now, target := Choose(tt.peer, tt.self, tt.s); now != tt.now || target != tt.target {
			t.Errorf("%s: the other side chooses %d, %d", tt.name, now, target)
		}
	}
}

func TestDueAndBegin(t *testing.T) {
	n := byte(0)
	k := New(start, func() [32]byte { n++; return [32]byte{n} })
	if _, renewing := k.Renewing(); renewing || k.Due(start.Add(MaxKeyAge-1)) || !k.Due(start.Add(MaxKeyAge)) || k.Private[0] == k.Private[1] {
		t.Errorf("new keys = %+v, want two distinct keys that are due after exactly Age", k)
	}
	k.Begin(start.Add(-time.Hour)) // the clock was set back
	if d, renewing := k.Renewing(); !renewing || d != 0 {
		t.Errorf("Renewing() = %d, %v; want 0, true", d, renewing)
	}
}

// node is one of two simulated nodes that receive each other's records with a delay.
type node struct {
	keys           Keys
	rot            Rotation
	lastKey        byte
	peerRecords    []overlay.WireGuard // the peer's records; the first is in effect
	sinceRecord    int                 // seconds since it last received one
	device         int                 // the device that it sends on
	polled         Session             // at the last poll
	withoutSession int                 // seconds for which that device has had no session
}

func (n *node) generateKey() [32]byte { n.lastKey++; return [32]byte{n.lastKey} }

func (n *node) record() (w overlay.WireGuard) {
	for i := range w.Tunnels {
		w.Tunnels[i] = overlay.Tunnel{Key: n.keys.Private[i], Leaving: n.keys.Leaving[i]}
	}
	return w
}

// hasSession reports whether both nodes know each other's current key for a device.
func hasSession(a, b *node, device int) bool {
	return a.peerRecords[0].Tunnels[device].Key == b.keys.Private[device] && b.peerRecords[0].Tunnels[device].Key == a.keys.Private[device]
}

// Two nodes rotate their keys at random times, and learn of each other's changes up to three
// seconds late. While one rotates, neither sends on the device whose key is replaced. If both
// rotate at once, one may do so, but for much less than the minute for which its packets are still
// accepted.
func TestRotationLosesNoPackets(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := [2]*node{{}, {lastKey: 100}}
		for _, n := range nodes {
			n.keys = New(start, n.generateKey)
		}
		nodes[0].peerRecords, nodes[1].peerRecords = []overlay.WireGuard{nodes[1].record()}, []overlay.WireGuard{nodes[0].record()}
		for second := range 400 {
			now := start.Add(time.Duration(second+1) * time.Second)
			for i, n := range nodes {
				other := nodes[1-i]
				if second < 100 && rapid.IntRange(0, 30).Draw(t, "rotate") == 0 {
					n.keys.Begin(now)
				}
				n.receiveRecord(t)
				n.choose(t, other) // using the previous poll
				n.poll(other)
				n.choose(t, other)
				if n.withoutSession++; hasSession(n, other, n.device) {
					n.withoutSession = 0
				}
				if n.withoutSession > 15 {
					t.Fatalf("second %d: node %d has had no session on device %d for %d s", second, i, n.device, n.withoutSession)
				}
				before := n.keys
				next, late, ok := n.rot.Step(n.keys, now, map[overlay.NodeID]Session{"other": n.polled}, n.generateKey)
				if !ok {
					continue
				}
				n.keys = next
				n.choose(t, other)
				other.peerRecords = append(other.peerRecords, n.record())
				_, both := other.keys.Renewing()
				for d := range next.Private {
					if next.Private[d] != before.Private[d] && !both && (other.device == d || n.device == d || len(late) > 0) {
						t.Fatalf("second %d: node %d replaced the key of device %d while it sends on %d and the peer on %d; late peers: %v", second, i, d, n.device, other.device, late)
					}
				}
			}
		}
		for i, n := range nodes {
			if d, renewing := n.keys.Renewing(); renewing || slices.Contains(n.keys.Leaving[:], true) || n.device != 0 {
				t.Errorf("node %d is not done: device %d of %+v", i, d, n.keys)
			}
		}
	})
}

func (n *node) poll(other *node) {
	n.polled = Session{Routed: true, Device: n.device}
	for i := range n.polled.Keys {
		if hasSession(n, other, i) {
			n.polled.Keys[i] = PairOf(n.record(), n.peerRecords[0], i)
		}
	}
}

// choose switches to the target device if the node's last poll showed a session there. That poll
// may be a second old, and either key may have changed since.
func (n *node) choose(t *rapid.T, other *node) {
	was := n.device
	n.device, _ = Choose(n.record(), n.peerRecords[0], n.polled)
	if n.polled.Device = n.device; n.device != was && n.peerRecords[0].Tunnels[n.device].Key == other.keys.Private[n.device] && !hasSession(n, other, n.device) {
		t.Fatalf("switched to device %d, which has no session", n.device)
	}
}

func (n *node) receiveRecord(t *rapid.T) {
	if n.sinceRecord++; len(n.peerRecords) > 1 && (n.sinceRecord >= 3 || rapid.Bool().Draw(t, "hears")) {
		n.peerRecords, n.sinceRecord = n.peerRecords[len(n.peerRecords)-1:], 0
	}
}

// A peer that has removed its devices, or is switched off, keeps its route and for a while its session.
func TestRotationIgnoresDepartedPeer(t *testing.T) {
	var r Rotation
	generate := (&node{}).generateKey
	k := New(start, generate)
	k.Begin(start)
	departed := map[overlay.NodeID]Session{"b": {
		Routed: true, Keys: [2]Pair{{overlay.WireGuardKey{1}, overlay.WireGuardKey{2}}}, Unused: [2]bool{true, true},
	}}

	k, _, _ = r.Step(k, start, departed, generate) // marks the device as leaving
	next, late, _ := r.Step(k, start.Add(idleTime), departed, generate)
	if next.Private[0] == k.Private[0] || len(late) > 0 {
		t.Errorf("the key was not replaced after idleTime; late peers: %v", late)
	}
}

func TestRotationTimesOutOnStuckPeer(t *testing.T) {
	var r Rotation
	k := New(start, (&node{}).generateKey)
	k.Begin(start)
	stuck := map[overlay.NodeID]Session{"b": {Routed: true, Keys: [2]Pair{{overlay.WireGuardKey{1}, overlay.WireGuardKey{2}}}}}
	for now, steps := start, 0; ; now = now.Add(time.Second) {
		next, late, ok := r.Step(k, now, stuck, (&node{lastKey: 9}).generateKey)
		if !ok {
			continue
		}
		k = next
		if steps++; steps == 1 {
			continue // the first step only marks the device as leaving
		}
		if waited := now.Sub(start); waited != drainTimeout || !slices.Equal(late, []overlay.NodeID{"b"}) || k.Private[0][0] != 10 {
			t.Errorf("rekeyed after %v with late peers %v and key %v; want drainTimeout, peer b and a new key", waited, late, k.Private[0])
		}
		return
	}
}
