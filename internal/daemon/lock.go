//go:build linux

package daemon

import (
	"bytes"
	"context"
	"sync"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// Where the cluster wants it, what is secret on a manager's disk is encrypted, and after a restart
// somebody has to unlock it. Until then the node is no member. Its workloads go on as they are.

var errLocked = overlay.Errorf(overlay.NotMember, "this manager's disk is locked, as the cluster wants it; its workloads go on as they are: run `heddle unlock`")

// diskLock is how this node's secrets lie on its disk.
type diskLock struct {
	mu  sync.Mutex
	now pki.DiskLock
	of  *cluster.Manager // whose log lies so, too; nil until it does
}

func (l *diskLock) set(now pki.DiskLock, of *cluster.Manager) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now, l.of = now, of
}

func (l *diskLock) get() (pki.DiskLock, *cluster.Manager) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.now, l.of
}

// Unlock goes on as the member that this node was before its restart.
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
	kept, why := d.membership.shutOut()
	if why != errLocked {
		return overlay.Errorf(overlay.Exists, "this node's disk is not locked")
	}
	_, lock, err := kept.Unlock(key)
	if err != nil {
		return err
	}
	d.core.disk.set(lock, nil)
	if err := d.membership.resume(); err != nil {
		d.core.disk.set(pki.DiskLock{}, nil)
		d.membership.keepOut(*kept, errLocked)
		return err
	}
	return nil
}

// heedLock has this node's disk locked as the managers want it; that of a worker is open. False
// says that it has to be tried again.
func (r *role) heedLock() bool {
	m := r.m
	next, manager := pki.DiskLock{}, r.running()
	if row, _ := m.self(); row.Role == overlay.Manager {
		if manager == nil {
			return true
		}
		// The facts may come from another manager, before this one has them.
		if next.Key, next.Revision = manager.DiskKey(); next.Revision < m.facts().Revision {
			return false
		}
	}
	if err := m.core.lockDisk(m.cred.Identity(), next, manager); err != nil {
		m.log.Error("lock this node's disk as the managers want it; trying again", "err", err)
		return false
	}
	return true
}

// lockDisk has the secrets on the disk, and a manager's log, lie there as is wanted.
func (c *core) lockDisk(id pki.Identity, next pki.DiskLock, manager *cluster.Manager) error {
	old, of := c.disk.get()
	next.Lock = old.Lock
	switch same := bytes.Equal(next.Key, old.Key); {
	case same && (old.Lock == nil || manager == of):
		return nil
	case manager != nil && next.Revision < old.Revision: // of an older log, which goes on
		return nil
	case next.Lock == nil:
		next.Lock = autolock.New()
	}
	// The identity comes first: it has what opens all else.
	c.disk.set(next, of)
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
	c.disk.set(next, manager)
	return nil
}
