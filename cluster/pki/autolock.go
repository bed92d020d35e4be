package pki

import (
	"encoding/json"

	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/overlay"
)

// DiskLock describes how a node's secrets are encrypted at rest. The zero value means no
// encryption.
type DiskLock struct {
	Lock *autolock.Lock
	Key  autolock.Key // unlocks Lock; if nil, the data key is stored in the clear
	// Revision is the cluster state revision that these settings come from.
	Revision uint64
}

// Locked reports whether the identity is encrypted. If so, only the node ID and cluster are
// readable.
func (id Identity) Locked() bool { return len(id.Sealed) > 0 }

// Under returns the identity in the form in which it is stored under d.
func (id Identity) Under(d DiskLock) Identity {
	if d.Lock == nil || len(id.Lock) > 0 {
		return id
	}
	id.Lock, id.LockRevision = d.Lock.WrappedKey(d.Key), d.Revision
	if d.Key == nil {
		return id
	}
	b, _ := json.Marshal(id) // cannot fail for these types
	return Identity{
		V: id.V, Node: id.Node, Place: id.Place, Lock: id.Lock, LockRevision: d.Revision,
		Sealed: d.Lock.Seal(b),
	}
}

// Unlock reverses Under.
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
			"failed to unlock node identity: %w", err)
	}
	id.Lock, id.LockRevision = nil, 0
	return id, d, nil
}
