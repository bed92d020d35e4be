package state

import "github.com/heddle-net/heddle/overlay"

// KeyStep is the next step of a key rotation.
type KeyStep struct {
	Key string // overlay.KeyCA, KeySigning or KeyGossip; "" if no rotation is in progress
	// Since is the revision that all members must reach first, or 0 if there is no need to wait.
	Since uint64
	Next  Command
}

// KeyStep returns the next rotation step. Keys are rotated one at a time, starting with the gossip
// key, which removed nodes know. Applying a stale or repeated step has no effect.
func (v *View) KeyStep() KeyStep {
	gossip := v.KeysSince()
	switch r := v.signingRotation; {
	case gossip > 0:
		return KeyStep{overlay.KeyGossip, gossip, RotateGossipKey{Since: gossip}}
	case r.Since > 0 && r.Left:
		return KeyStep{overlay.KeySigning, 0, RotateSigningKey{Since: r.Since}}
	case r.Since > 0:
		return KeyStep{overlay.KeySigning, r.Since, RotateSigningKey{Since: r.Since}}
	case v.caRotation > 0:
		return KeyStep{overlay.KeyCA, v.caRotation, RotateCA{Since: v.caRotation}}
	}
	return KeyStep{}
}

// Replacing reports whether the given key is being rotated.
func (v *View) Replacing(key string) bool {
	return map[string]bool{
		overlay.KeyCA: v.caRotation > 0, overlay.KeySigning: v.signingRotation.Since > 0,
		overlay.KeyGossip: v.KeysSince() > 0,
	}[key]
}
