package store

import (
	"errors"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// UseLock sets the key that decrypts stored secrets and encrypts new ones. nil disables encryption.
func (s *Store) UseLock(lock *autolock.Lock) { s.lock.Store(lock) }

// SetLock is like UseLock but also re-encrypts the stored secrets. It rewrites the file so that no
// old data remains in it.
func (s *Store) SetLock(lock *autolock.Lock) error {
	var storedName string
	if err := s.get(keyLock, &storedName); err != nil || storedName == lock.Name() {
		s.UseLock(lock)
		return err
	}

	s.relocking.Lock()
	defer s.relocking.Unlock()
	previous := s.lock.Swap(lock)
	err := s.update(func(tx txn) error { return reencrypt(tx, previous, lock) })
	if err == nil {
		err = errors.Join(s.rewrite(), s.journal.reencrypt(lock), s.audit.reencrypt(lock))
	}
	if err != nil {
		return overlay.Errorf(overlay.Internal, "failed to encrypt %s: %w", s.file.path, err)
	}
	return s.save(keyLock, lock.Name())
}

// reencrypt decrypts the stored secrets with one key and encrypts them with another.
func reencrypt(tx txn, from, to *autolock.Lock) error {
	for _, key := range secrets {
		plaintext, err := from.Unseal(tx.get(valuesBucket, key))
		if err != nil {
			return err
		}
		if plaintext == nil {
			continue
		}
		tx.putRaw(valuesBucket, key, to.Seal(plaintext))
	}
	return nil
}

// rewrite rewrites the file and its backup copy.
func (s *Store) rewrite() error {
	s.writing.Lock()
	defer s.writing.Unlock()

	if err := s.file.compact(); err != nil {
		return err
	}
	return s.commit(noChange) // the transaction IDs have started again
}
