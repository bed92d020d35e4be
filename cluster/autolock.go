package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// unlockKeys manages the unlock key and this manager's encryption at rest.
type unlockKeys struct {
	*voters
	nodeClient *rpc.NodeClient
}

// diskLockTimeout is how long a change of the unlock key waits for the managers' disks. It is less
// than rpc.RequestTimeout, so that the user still gets the key.
const diskLockTimeout = 3 * time.Second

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

	reply, err := uk.UnlockKey(ctx) // a retry gets the first attempt's key
	if behind := uk.awaitDisks(ctx); len(behind) > 0 {
		reply.Warning = fmt.Sprintf(
			"%s did not confirm the change, and may restart with the previous autolock setting; keep any previous unlock key until every manager has been online",
			overlay.Several(behind))
	}
	return reply, err
}

// awaitDisks waits for the managers to apply the current unlock key to their disks. It returns the
// names of those that have not confirmed it in time.
func (uk *unlockKeys) awaitDisks(ctx context.Context) (behind []string) {
	ctx, cancel := context.WithTimeout(ctx, uk.forNodes(diskLockTimeout))
	defer cancel()

	view := uk.state.View()
	var mu sync.Mutex
	var all sync.WaitGroup
	for id, node := range view.Nodes {
		if node.Role != overlay.Manager {
			continue
		}
		all.Go(func() {
			if uk.nodeClient.Of(id).ConfirmUnlockKey(ctx, view.Revision) != nil {
				mu.Lock()
				defer mu.Unlock()
				behind = append(behind, node.Name)
			}
		})
	}
	all.Wait()

	slices.Sort(behind)
	return behind
}

// DiskKey returns the current unlock key, or nil if autolock is off, and the revision it was read
// at.
func (uk *unlockKeys) DiskKey() (key autolock.Key, revision uint64) {
	v := uk.state.View()
	return v.UnlockKey, v.Revision
}

// LockDisk encrypts this manager's existing and future Raft log and snapshots.
func (uk *unlockKeys) LockDisk(lock *autolock.Lock) error { return uk.raft.SetLock(lock) }
