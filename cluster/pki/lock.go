package pki

import (
	"encoding/json"

	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/overlay"
)

// DiskLock is how a node's secrets lie on its disk. The zero value leaves them as they are.
type DiskLock struct {
	Lock *autolock.Lock
	Key  autolock.Key // opens the lock; nil: it lies open beside them
	// Revision is that of the managers' word that wants it so.
	Revision uint64
}

// Locked says whether the identity is encrypted. Then it tells of the node's ID and cluster alone.
func (id Identity) Locked() bool { return len(id.Sealed) > 0 }

// Under is the identity as it lies on a disk with a lock.
func (id Identity) Under(d DiskLock) Identity {
	if d.Lock == nil || len(id.Lock) > 0 {
		return id
	}
	id.Lock, id.LockRevision = d.Lock.Kept(d.Key), d.Revision
	if d.Key == nil {
		return id
	}
	b, _ := json.Marshal(id) // it is made of what can be written
	return Identity{
		V: id.V, Node: id.Node, Place: id.Place, Lock: id.Lock, LockRevision: d.Revision,
		Sealed: d.Lock.Seal(b),
	}
}

// Unlock is what Under was given.
func (id Identity) Unlock(key autolock.Key) (Identity, DiskLock, error) {
	d := DiskLock{Revision: id.LockRevision}
	if len(id.Lock) == 0 {
		return id, d, nil
	}
	if id.Locked() {
		d.Key = key
	}
	var err error
	if d.Lock, err = autolock.Open(id.Lock, key); err == nil && id.Locked() {
		var b []byte
		if b, err = d.Lock.Unseal(id.Sealed); err == nil {
			id, err = ParseIdentity(b)
		}
	}
	if err != nil {
		return Identity{}, DiskLock{}, overlay.Errorf(overlay.KindOf(err),
			"unlock this node's identity: %w", err)
	}
	id.Lock, id.LockRevision = nil, 0
	return id, d, nil
}
