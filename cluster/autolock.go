package cluster

import (
	"context"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/overlay/calls"
)

// locks manages the unlock key and this manager's encryption at rest.
type locks struct{ *voters }

// UnlockKey returns the key that unlocks a manager after a restart.
func (ls *locks) UnlockKey(context.Context) (k calls.UnlockKey, err error) {
	if key := autolock.Key(ls.state.View().UnlockKey); len(key) > 0 {
		k.Key = key.Text()
	}
	return k, nil
}

// ChangeUnlockKey enables autolock with a new key, or disables it.
func (ls *locks) ChangeUnlockKey(
	ctx context.Context, r calls.LockRequest,
) (k calls.UnlockKey, err error) {
	var key autolock.Key
	if !r.Open {
		key = autolock.NewKey()
	}
	_, err = propose[state.LockResult](ctx, ls.consensus, "lock", state.SetUnlockKey{Key: key})
	if err != nil {
		return k, err
	}
	return ls.UnlockKey(ctx) // a retry gets the first attempt's key
}

// DiskKey returns the current unlock key, or nil if autolock is off, and the revision it was read
// at.
func (ls *locks) DiskKey() (key autolock.Key, revision uint64) {
	v := ls.state.View()
	return v.UnlockKey, v.Revision
}

// LockDisk encrypts this manager's existing and future Raft log and snapshots.
func (ls *locks) LockDisk(lock *autolock.Lock) error { return ls.raft.SetLock(lock) }
