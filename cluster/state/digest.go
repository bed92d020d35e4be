package state

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"io"

	"github.com/heddle-net/heddle/overlay"
)

// A history is the sequence of revisions of the cluster state. Its digest is a hash chain over the
// delta that nodes receive for each revision, so two states with the same digest at a log index
// have published the same changes up to that index.

// digestSize is the length of a history digest in bytes, before hex encoding.
const digestSize = 16

// nextDigest returns the digest that includes the changes of the command being applied. The first
// digest covers the whole snapshot, including the error messages of recent requests.
func (t *tables) nextDigest() string {
	if t.level < digestLevel {
		return ""
	}

	hash := sha256.New()
	encoder := json.NewEncoder(hash) // sorts map keys; encoding a row cannot fail
	if t.digest == "" {
		_ = encoder.Encode(t.toSnapshot())
	} else {
		_, _ = io.WriteString(hash, t.digest)
		_ = encoder.Encode(t.pendingDelta())
	}
	return hex.EncodeToString(hash.Sum(nil)[:digestSize])
}

// pendingDelta returns the changes of the command being applied, as a manager sees them.
func (t *tables) pendingDelta() overlay.Delta {
	changes := map[rowKey]bool{}
	for _, k := range t.changes {
		changes[k] = true
	}

	delta := overlay.Delta{Revision: t.revision}
	b := &deltaBuilder{t: t, seesAll: true, changes: changes, delta: &delta}
	b.build()
	return delta
}

// DigestAt returns the history digest at the given log index, or at the last applied index if that
// is lower, along with the index it used. The digest is "" if it is no longer known.
func (s *State) DigestAt(entry uint64) (at uint64, digest string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at = min(entry, s.tables.applied)
	return at, s.journal.digestAt(at)
}
