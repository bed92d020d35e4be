//go:build linux

package wgkeys

import (
	"log/slog"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

// A peer that rotates at the same time may complete a handshake just before the device gets its new
// key. That session dies with the old key and must not be used.
func TestOldKeySessionDoesNotCountForNewKey(t *testing.T) {
	start := time.Now()
	r := &Rotator{
		cfg:     Config{Ports: make([]uint16, 2), Log: slog.New(slog.DiscardHandler)},
		rotated: make(chan struct{}),
	}
	r.use(tunnel.New(start, generateKey))
	r.announced, r.announcedAt = r.public, r.keys.Created
	old := r.public[0]

	peer := overlay.NodeRecord{WireGuard: &overlay.WireGuard{}}
	peer.WireGuard.Tunnels[0].Key = overlay.WireGuardKey{1}
	established := func(own overlay.WireGuardKey, handshake, now time.Time) bool {
		seen := []hostinfo.Session{
			{
				Link: "heddle-wg0", Own: datapath.PublicKey(own), Key: datapath.PublicKey{1},
				Handshake: handshake,
			},
		}
		r.noteNewKeys(seen, now)
		s := sessionsByNode(seen, r.advertised(), map[overlay.NodeID]overlay.NodeRecord{"peer": peer},
			r.announcedAt, nil, now)["peer"]
		return s.Keys[0] == tunnel.PairOf(r.advertised(), *peer.WireGuard, 0)
	}
	next := r.keys
	next.Private[0], next.Created[0] = generateKey(), start.Add(time.Second)
	r.use(next)
	late := start.Add(2 * time.Second) // a handshake, before the device has the new key
	established(old, late, start.Add(3*time.Second))
	if advertised := r.advertised().Tunnels[0]; advertised.Key != old || !advertised.Leaving {
		t.Errorf("advertised %+v before the device has the new key", advertised)
	}
	if established(r.public[0], late, start.Add(4*time.Second)) {
		t.Error("a session with the old key counts as one with the new")
	}
	if advertised := r.advertised().Tunnels[0]; advertised.Key != r.public[0] || advertised.Leaving {
		t.Errorf("advertised %+v after the device has the new key", advertised)
	}
	if !established(r.public[0], start.Add(5*time.Second), start.Add(6*time.Second)) {
		t.Error("a session with the new key does not count")
	}
}

// After the clock has gone back, both keys must go. Peers need the new one before they can switch.
func TestDeviceLeavesOnceOtherHasNewKey(t *testing.T) {
	now := time.Now()
	r := &Rotator{cfg: Config{Ports: make([]uint16, 2)}}
	r.use(tunnel.New(now, generateKey))
	r.announced = r.public
	leaving := func() [2]bool {
		tunnels := r.advertised().Tunnels
		return [2]bool{tunnels[0].Leaving, tunnels[1].Leaving}
	}

	r.use(r.keys.Rewind(now.Add(-time.Hour), generateKey))
	if got, want := leaving(), [2]bool{false, true}; got != want {
		t.Errorf("before the idle device has its key, leaving = %v, want %v", got, want)
	}

	r.announced = r.public
	if got, want := leaving(), [2]bool{true, false}; got != want {
		t.Errorf("after the idle device has its key, leaving = %v, want %v", got, want)
	}
}
