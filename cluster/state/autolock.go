package state

import "github.com/heddle-net/heddle/overlay"

const unlockKeySize = 32

// SetUnlockKey makes the managers encrypt their data at rest, with a data key that Key unlocks. An
// empty Key turns encryption off. Apply returns a [LockResult].
type SetUnlockKey struct {
	Key []byte `json:"key,omitempty"`
}

func (c SetUnlockKey) apply(t *tables, _ uint64) (ref, error) {
	if len(c.Key) != 0 && len(c.Key) != unlockKeySize {
		return ref{}, overlay.Errorf(overlay.Invalid, "invalid unlock key: expected %d bytes, got %d",
			unlockKeySize, len(c.Key))
	}

	t.UnlockKey = c.Key
	t.markChanged(rowKey{kind: unlockKeyRow})
	return ref{}, nil
}
