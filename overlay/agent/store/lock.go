package store

import (
	"go.etcd.io/bbolt"

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/overlay"
)

// UseLock reads what is encrypted with a lock, and encrypts with it from now on; nil is none.
func (s *Store) UseLock(lock *autolock.Lock) { s.lock.Store(lock) }

// SetLock is UseLock, and encrypts what the file has already. It is written anew, so that
// nothing of before stays in it.
func (s *Store) SetLock(lock *autolock.Lock) error {
	var name string
	if err := s.get(keyLock, &name); err != nil || name == lock.Name() {
		s.UseLock(lock)
		return err
	}
	before := s.lock.Swap(lock)
	err := s.update(func(tx *bbolt.Tx) error {
		for _, key := range secrets {
			b, err := before.Unseal(tx.Bucket(single).Get(key))
			if err == nil && b != nil {
				err = set(tx, single, key, lock.Seal(b))
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		err = s.renew()
	}
	if err != nil {
		return overlay.Errorf(overlay.Internal, "encrypt %s: %w", s.path, err)
	}
	return s.save(keyLock, lock.Name())
}

// renew writes the file and its copy anew.
func (s *Store) renew() error {
	s.mu.Lock()
	db, err := disk.Renew(s.db)
	if db != nil {
		s.db = db
	}
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return s.sumAll()
}
