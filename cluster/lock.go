package cluster

import (
	"context"

	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/overlay/calls"
)

// locks has the key with which the managers lock their disks, and locks this manager's.
type locks struct{ *voters }

// UnlockKey is the key that opens the managers' disks after a restart.
func (ls *locks) UnlockKey(context.Context) (k calls.UnlockKey, err error) {
	if key := autolock.Key(ls.state.View().UnlockKey); len(key) > 0 {
		k.Key = key.Text()
	}
	return k, nil
}

// ChangeUnlockKey has the managers lock their disks with a new key, or no more.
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
	return ls.UnlockKey(ctx) // a repeated request finds that of the first time
}

// DiskKey is the key with which this manager's disk is to be locked, or nil, by the managers' word
// of a revision.
func (ls *locks) DiskKey() (key autolock.Key, revision uint64) {
	v := ls.state.View()
	return v.UnlockKey, v.Revision
}

// LockDisk encrypts what this manager has of the managers' log, and will have.
func (ls *locks) LockDisk(lock *autolock.Lock) error { return raftnode.SetLock(ls.raft, lock) }
