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

// digestLevel is the first feature level with history digests. The first digest covers the whole
// snapshot, including the error messages of recent requests.
const digestLevel = 7

// nextDigest returns the digest that includes the changes of the command being applied.
func (t *tables) nextDigest() string {
	if t.level < digestLevel {
		return ""
	}
	h := sha256.New()
	to := json.NewEncoder(h) // sorts map keys; encoding a row cannot fail
	if t.digest == "" {
		_ = to.Encode(t.file())
	} else {
		d, changes := overlay.Delta{Revision: t.revision}, map[key]bool{}
		for _, k := range t.changes {
			changes[k] = true
		}
		w := &deltaBuilder{t: t, all: true, changes: changes, d: &d, added: map[overlay.ServiceID]bool{}}
		for k := range changes {
			w.row(k)
		}
		w.sort()
		_, _ = io.WriteString(h, t.digest)
		_ = to.Encode(d)
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// DigestAt returns the history digest at the given log index, or at the last applied index if that
// is lower, along with the index it used. The digest is "" if it is no longer known.
func (s *State) DigestAt(entry uint64) (at uint64, digest string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at = min(entry, s.t.applied)
	return at, s.journal.digestAt(at)
}
