package pki

import (
	"encoding/json"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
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

// Under returns the identity in the form in which it is stored with the given settings.
func (id Identity) Under(settings DiskLock) Identity {
	if settings.Lock == nil || len(id.Lock) > 0 {
		return id
	}

	id.Lock, id.LockRevision = settings.Lock.WrappedKey(settings.Key), settings.Revision
	if settings.Key == nil {
		return id
	}

	plaintext, _ := json.Marshal(id) // cannot fail for these types
	return Identity{
		V:            id.V,
		Node:         id.Node,
		Place:        id.Place,
		Lock:         id.Lock,
		LockRevision: settings.Revision,
		Sealed:       settings.Lock.Seal(plaintext),
	}
}

// Unlock reverses Under.
func (id Identity) Unlock(key autolock.Key) (Identity, DiskLock, error) {
	settings := DiskLock{Revision: id.LockRevision}
	if len(id.Lock) == 0 {
		return id, settings, nil
	}
	if id.Locked() {
		settings.Key = key
	}

	var err error
	settings.Lock, err = autolock.Open(id.Lock, key)
	if err == nil && id.Locked() {
		id, err = unsealIdentity(settings.Lock, id.Sealed)
	}
	if err != nil {
		return Identity{}, DiskLock{}, overlay.Errorf(overlay.KindOf(err),
			"failed to unlock node identity: %w", err)
	}

	id.Lock, id.LockRevision = nil, 0
	return id, settings, nil
}

func unsealIdentity(lock *autolock.Lock, sealed []byte) (Identity, error) {
	plaintext, err := lock.Unseal(sealed)
	if err != nil {
		return Identity{}, err
	}
	return ParseIdentity(plaintext)
}
