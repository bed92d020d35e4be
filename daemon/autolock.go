//go:build linux

package daemon

import (
	"bytes"
	"context"
	"sync"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
	"github.com/heddle-net/heddle/overlay/local"
)

// With autolock, the secrets on a manager's disk are encrypted, and an operator must unlock them
// after a restart. Until then the node does not act as a member, but its workloads keep running.

var errLocked = overlay.Errorf(overlay.NotMember,
	"this manager is locked (autolock), but its workloads keep running; run `heddle unlock`")

// diskLock tracks the keys with which this node's secrets are encrypted on disk.
type diskLock struct {
	applying   sync.Mutex // held from reading the cluster's setting until the disk follows it
	unfinished bool       // a write has failed, so the disk may not follow current; guarded by applying

	mu      sync.Mutex
	current pki.DiskLock
	manager *cluster.Manager // whose Raft log is also encrypted with current; nil until it is
}

func (l *diskLock) set(current pki.DiskLock, encrypted *cluster.Manager) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current, l.manager = current, encrypted
}

func (l *diskLock) get() (pki.DiskLock, *cluster.Manager) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current, l.manager
}

// Unlock decrypts a locked manager's secrets and resumes its membership.
func (d *Daemon) Unlock(_ context.Context, r local.UnlockRequest) error {
	key, err := autolock.ParseKey(r.Key)
	if err != nil {
		return err
	}

	end, err := d.membership.beginChange()
	if err != nil {
		return err
	}
	defer end()

	id, reason := d.membership.exclusion()
	if reason != errLocked {
		return overlay.Errorf(overlay.Exists, "this node is not locked")
	}
	_, lock, err := id.Unlock(key)
	if err != nil {
		return err
	}

	d.core.diskLock.set(lock, nil)
	if err := d.membership.resume(); err != nil {
		d.core.diskLock.set(pki.DiskLock{}, nil)
		d.membership.exclude(*id, errLocked)
		return err
	}
	return nil
}

// ConfirmUnlockKey returns nil once this manager's disk follows the autolock setting of a revision.
func (h nodeService) ConfirmUnlockKey(ctx context.Context, revision uint64) error {
	manager := h.m.role.running()
	if manager == nil || h.m.watcher.Load() == nil {
		return errStarting
	}

	for {
		_, applied := manager.DiskKey()
		if applied >= revision && h.m.role.syncAutolock() {
			return nil
		}

		select {
		case <-manager.Changed(applied):
		case <-ctx.Done():
			return overlay.Errorf(overlay.Unavailable, "this manager has not applied the autolock setting yet: %w", ctx.Err())
		}
	}
}

// syncAutolock applies the cluster's autolock setting to this node's disk. A worker's disk is never
// locked. It returns false if it must be retried.
func (r *role) syncAutolock() bool {
	m := r.m
	m.core.diskLock.applying.Lock()
	defer m.core.diskLock.applying.Unlock()
	manager := r.running()

	var next pki.DiskLock
	if row, _ := m.self(); row.Role == overlay.Manager {
		if manager == nil {
			return true
		}
		next.Key, next.Revision = manager.DiskKey()
		// The cluster state may have come from another manager before the local one applied it.
		if next.Revision < m.state().Revision {
			return false
		}
	}

	if err := m.core.lockDisk(m.cred.Identity(), next, manager); err != nil {
		lasting.Error(m.log, roleRetryInterval, "failed to apply the autolock setting; retrying", "err", err)
		return false
	}
	return true
}

// lockDisk re-encrypts the identity, the store and, on a manager, the Raft log for the key in next.
func (c *core) lockDisk(id pki.Identity, next pki.DiskLock, manager *cluster.Manager) error {
	old, encrypted := c.diskLock.get()
	sameKey := bytes.Equal(next.Key, old.Key)
	isWritten := manager == encrypted && !c.diskLock.unfinished
	if sameKey && (old.Lock == nil || isWritten) {
		return nil
	}
	if manager != nil && next.Revision < old.Revision {
		return nil // the Raft log is still catching up
	}

	next.Lock = old.Lock
	if next.Lock == nil {
		next.Lock = autolock.New()
	}

	// Save the identity first, because it holds the data key for everything else.
	c.diskLock.set(next, encrypted)
	c.diskLock.unfinished = true
	if err := c.saveIdentity(id); err != nil {
		return err
	}
	if err := c.store.SetLock(next.Lock); err != nil {
		return err
	}
	if manager != nil {
		if err := manager.LockDisk(next.Lock); err != nil {
			return err
		}
	}

	c.diskLock.set(next, manager)
	c.diskLock.unfinished = false
	return nil
}
