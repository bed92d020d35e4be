package state

import (
	"crypto/ed25519"

	"github.com/heddle-net/heddle/overlay"
)

// maxCheckpointTokens keeps a checkpoint below overlay.MaxStatement.
const maxCheckpointTokens = 256

// inCheckpoint reports whether a change of the row can change the checkpoint or its signature.
func (k key) inCheckpoint() bool { return k.table != tLease && k.table != tJoined }

// renewCheckpoint makes the entry being applied the checkpoint's index.
func (t *tables) renewCheckpoint() {
	if t.level >= overlay.CoexistenceLevel {
		t.CheckpointIndex, t.checkpoint = t.applied, overlay.Signed{}
	}
}

// signedCheckpoint returns the current checkpoint, or the zero value below its feature level. It is
// computed on demand, so that replaying the log does not pay for it.
func (t *tables) signedCheckpoint() overlay.Signed {
	if t.CheckpointIndex == 0 || t.checkpoint.Body != nil {
		return t.checkpoint
	}
	c := overlay.Checkpoint{
		V: 1, Place: t.Place, Index: t.CheckpointIndex, Settings: t.settings().Digest(),
		Tokens: map[string]overlay.TokenUse{}, UnlockKey: unlockKeyID(t.UnlockKey), Keys: t.Made,
	}
	for id, tok := range t.tokens.m {
		if tok.Live(tok.Created) { // the state has no clock, so expired tokens are included
			c.Tokens[id] = overlay.TokenUse{Used: tok.Used, Expires: tok.Expires}
		}
	}
	if len(c.Tokens) > maxCheckpointTokens {
		c.Tokens = nil
	}
	c.Protected, c.ProtectedTruncated = t.protectedDigests()
	// Without a checkpoint, a recovery lists the changes instead of adopting them.
	t.checkpoint, _ = t.sign(overlay.DomainCheckpoint, c)
	return t.checkpoint
}

func (t *tables) settings() overlay.ClusterSettings {
	networks := func(yield func(overlay.NetworkID, overlay.Network) bool) {
		for id, n := range t.networks.m {
			if (!n.def.Allow.IsZero() || n.def.PolicyVersion.Index > 0) && !yield(id, n.def) {
				return
			}
		}
	}
	services := func(yield func(overlay.ServiceID, overlay.Service) bool) {
		for id, s := range t.services.m {
			if len(s.Publish) > 0 && !yield(id, *s) {
				return
			}
		}
	}
	return overlay.NewClusterSettings(t.Params, t.Floating, t.EgressIPs, t.nodes.m, networks, services)
}

// unlockKeyID returns a truncated hash of the unlock key, which is random and too long to guess.
func unlockKeyID(key []byte) overlay.KeyID {
	if len(key) == 0 {
		return ""
	}
	return overlay.KeyIDOf(ed25519.PublicKey(key))
}
