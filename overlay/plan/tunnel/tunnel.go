// Package tunnel rotates WireGuard keys without packet loss. A node has two WireGuard devices and
// replaces their keys one at a time. The package decides which device carries the traffic to each
// peer, and when a device is idle enough to be rekeyed.
//
// It does no I/O. Any two nodes make the same choice from their node records, and each switches
// independently once a session is established. Both devices accept packets at all times.
package tunnel

import (
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Session is the kernel's state for a peer at the last poll.
type Session struct {
	Routed   bool    // there is a route to the peer
	Device   int     // the device that the route uses
	Keys     [2]Pair // keys of the established session on each device; zero if there is none
	Received [2]bool // each device received traffic since the previous poll
	Unused   [2]bool // nothing was sent on each device since the previous poll
	Asked    [2]bool // more than keepalives was sent on each device since the previous poll
	Alive    [2]bool // each device has a recent handshake, even from before its key was announced
}

// Pair holds the public keys of a tunnel's two ends. A session belongs to one pair, so a node can
// tell that a session it has observed is obsolete when either key changes.
type Pair struct{ Self, Peer overlay.WireGuardKey }

// PairOf returns the key pair of two nodes on a device.
func PairOf(self, peer overlay.WireGuard, device int) Pair {
	return Pair{Self: self.Tunnels[device].Key, Peer: peer.Tunnels[device].Key}
}

// established reports whether a device had a session.
func (s Session) established(device int) bool { return s.Keys[device] != Pair{} }

// Equivalent reports whether Choose treats the two sessions the same.
func (s Session) Equivalent(o Session) bool {
	s.Received, s.Unused, s.Asked, s.Alive = o.Received, o.Unused, o.Asked, o.Alive
	return s == o
}

// Choose returns the device to use for a peer now, and the one to switch to once it has a session.
// The target is the first device, unless either node is leaving it.
func Choose(self, peer overlay.WireGuard, s Session) (current, target int) {
	if self.Tunnels[0].Leaving || peer.Tunnels[0].Leaving {
		target = 1
	}
	ready := s.established(target) && s.Keys[target] == PairOf(self, peer, target)
	if s.Routed && s.Device != target && !ready {
		return s.Device, target
	}
	return target, target
}

const (
	// MaxKeyAge is the age at which a key is rotated.
	MaxKeyAge = 7 * 24 * time.Hour
	// idleTime is how long a device must be idle before its key is replaced. Peers learn of the new
	// key within milliseconds. Packets that they send until then are accepted for at least a
	// minute, because a session outlives its key.
	idleTime = 5 * time.Second
	// drainTimeout limits the wait for peers that keep using a device.
	drainTimeout = 2 * time.Minute
)

// Keys holds a node's WireGuard keys and the progress of their rotation.
type Keys struct {
	Private     [2][32]byte  `json:"private"`
	Created     [2]time.Time `json:"made"`
	RenewBefore time.Time    `json:"renew,omitzero"` // keys made at or before this time must be replaced
	Leaving     [2]bool      `json:"leaving"`
	Used        time.Time    `json:"used,omitzero"` // the latest wall time at which the devices had peers
	// KeepUntil is set from a Rewind until the first device's old key is replaced. See WaitsForPeer.
	KeepUntil time.Time `json:"keep_until,omitzero"`
}

// New returns two new keys. generate must return a clamped Curve25519 private key.
func New(now time.Time, generate func() [32]byte) Keys {
	return Keys{Private: [2][32]byte{generate(), generate()}, Created: [2]time.Time{now, now}}
}

// Begin requests the rotation of both keys.
func (k *Keys) Begin(now time.Time) {
	for _, created := range k.Created {
		if now.Before(created) {
			now = created // the clock was set back
		}
	}
	k.RenewBefore, k.KeepUntil = now, time.Time{}
}

// Due reports whether a key is old enough to be rotated.
func (k Keys) Due(now time.Time) bool {
	return slices.ContainsFunc(k.Created[:], func(created time.Time) bool { return now.Sub(created) >= MaxKeyAge })
}

// Renewing returns the device whose key is to be replaced next, if any.
func (k Keys) Renewing() (device int, ok bool) {
	for i, created := range k.Created {
		if !created.After(k.RenewBefore) {
			return i, true
		}
	}
	return 0, false
}

// Rotation is the state of a rotation in progress. The zero value starts a rotation, or resumes one
// after a restart.
type Rotation struct {
	device   int
	since    time.Time // when the device was marked as leaving
	lastBusy time.Time // when it last carried traffic
}

// Step advances the rotation. It returns the updated keys, or false if nothing changed. late lists
// the peers that were still using a device when its key was replaced.
func (r *Rotation) Step(
	k Keys, now time.Time, sessions map[overlay.NodeID]Session, generate func() [32]byte,
) (next Keys, late []overlay.NodeID, ok bool) {
	device, renewing := k.Renewing()
	if !renewing {
		return k, nil, false
	}

	if r.since.IsZero() || r.device != device { // a new rotation may interrupt this one
		*r = Rotation{device: device, since: now, lastBusy: now}
		k.Leaving = [2]bool{}
		k.Leaving[device] = true
		return k, nil, true
	}

	late = peersOn(device, sessions)
	if len(late) > 0 {
		r.lastBusy = now
	}
	if now.Sub(r.lastBusy) < idleTime && now.Sub(r.since) < drainTimeout {
		return k, nil, false
	}

	*r = Rotation{}
	k.Leaving[device], k.KeepUntil = false, time.Time{}
	k.Private[device], k.Created[device] = generate(), now
	if !k.Created[device].After(k.RenewBefore) { // or the new key would be replaced again
		k.Created[device] = k.RenewBefore.Add(1)
	}
	return k, late, true
}

// peersOn returns the peers that have traffic on a device, in either direction.
func peersOn(device int, sessions map[overlay.NodeID]Session) []overlay.NodeID {
	var out []overlay.NodeID
	for _, id := range slices.Sorted(maps.Keys(sessions)) {
		s := sessions[id]
		// The route stays on the device if the peer is gone, because the other one gets no session.
		sending := s.Routed && s.Device == device && s.established(device) && !s.Unused[device]
		if sending || s.Received[device] {
			out = append(out, id)
		}
	}
	return out
}
