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
	if since := v.GossipStepRevision(); since > 0 {
		return KeyStep{Key: overlay.KeyGossip, Since: since, Next: RotateGossipKey{Since: since}}
	}

	if since := v.signingRotation.Since; since > 0 {
		step := KeyStep{Key: overlay.KeySigning, Since: since, Next: RotateSigningKey{Since: since}}
		if v.signingRotation.Left {
			step.Since = 0 // the members already have the key that re-signs
		}
		return step
	}

	if since := v.caRotation; since > 0 {
		return KeyStep{Key: overlay.KeyCA, Since: since, Next: RotateCA{Since: since}}
	}
	return KeyStep{}
}

// IsRotating reports whether the given key is being rotated.
func (v *View) IsRotating(key string) bool {
	switch key {
	case overlay.KeyCA:
		return v.caRotation > 0
	case overlay.KeySigning:
		return v.signingRotation.Since > 0
	case overlay.KeyGossip:
		return v.GossipStepRevision() > 0
	}
	return false
}
