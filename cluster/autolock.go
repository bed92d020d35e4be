package cluster

import (
	"context"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/overlay/calls"
)

// unlockKeys manages the unlock key and this manager's encryption at rest.
type unlockKeys struct{ *voters }

// UnlockKey returns the key that unlocks a manager after a restart.
func (uk *unlockKeys) UnlockKey(context.Context) (calls.UnlockKey, error) {
	key := autolock.Key(uk.state.View().UnlockKey)
	if len(key) == 0 {
		return calls.UnlockKey{}, nil
	}
	return calls.UnlockKey{Key: key.Text()}, nil
}

// ChangeUnlockKey enables autolock with a new key, or disables it.
func (uk *unlockKeys) ChangeUnlockKey(ctx context.Context, r calls.LockRequest) (calls.UnlockKey, error) {
	var key autolock.Key
	if !r.Open {
		key = autolock.NewKey()
	}

	if _, err := propose[state.LockResult](ctx, uk.consensus, "lock", state.SetUnlockKey{Key: key}); err != nil {
		return calls.UnlockKey{}, err
	}
	return uk.UnlockKey(ctx) // a retry gets the first attempt's key
}

// DiskKey returns the current unlock key, or nil if autolock is off, and the revision it was read
// at.
func (uk *unlockKeys) DiskKey() (key autolock.Key, revision uint64) {
	v := uk.state.View()
	return v.UnlockKey, v.Revision
}

// LockDisk encrypts this manager's existing and future Raft log and snapshots.
func (uk *unlockKeys) LockDisk(lock *autolock.Lock) error { return uk.raft.SetLock(lock) }
