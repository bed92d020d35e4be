package store

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/overlay"
)

// The sums bucket holds a checksum of each value, by bucket and key, because a flipped bit can
// produce another valid value. keyUpTo is the last transaction that the checksums cover; older
// versions of heddle do not maintain them.
var (
	checksumsBucket = []byte("sums")
	keyUpTo         = []byte("up to")
)

func checksumKey(bucket, key []byte) []byte { return fmt.Appendf(nil, "%s/%s", bucket, key) }

func checksum(v []byte) []byte {
	return binary.BigEndian.AppendUint32(nil, crc32.Checksum(v, crc32.MakeTable(crc32.Castagnoli)))
}

// update runs a write transaction. If the file was opened read-only, it tries to reopen it for
// writing.
func (s *Store) update(change func(*bbolt.Tx) error) error {
	err := s.write(change)
	if errors.Is(err, berrors.ErrDatabaseReadOnly) && s.reopen() == nil {
		err = s.write(change)
	}
	if err == nil {
		s.changed.Send()
	}
	return err
}

func (s *Store) write(change func(*bbolt.Tx) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.db.Update(func(tx *bbolt.Tx) error {
		if err := change(tx); err != nil {
			return err
		}
		if b := tx.Bucket(checksumsBucket); b != nil {
			return b.Put(keyUpTo, binary.BigEndian.AppendUint64(nil, uint64(tx.ID())))
		}
		return nil
	})
}

func (s *Store) view(read func(*bbolt.Tx) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.db.View(read)
}

// reopen reopens the file for writing, if that is now possible.
func (s *Store) reopen() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, err := os.OpenFile(s.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Close(), s.db.Close()); err != nil {
		return err
	}
	db, err := disk.Open(s.path)
	if err == nil {
		s.db = db
	}
	return err
}

func set(tx *bbolt.Tx, bucket, key, value []byte) error {
	if b := tx.Bucket(checksumsBucket); b != nil {
		if err := b.Put(checksumKey(bucket, key), checksum(value)); err != nil {
			return err
		}
	}
	return tx.Bucket(bucket).Put(key, value)
}

func remove(tx *bbolt.Tx, bucket, key []byte) error {
	if b := tx.Bucket(checksumsBucket); b != nil {
		if err := b.Delete(checksumKey(bucket, key)); err != nil {
			return err
		}
	}
	return tx.Bucket(bucket).Delete(key)
}

// hasChecksums reports whether the checksums cover the latest transaction.
func hasChecksums(tx *bbolt.Tx) bool {
	b := tx.Bucket(checksumsBucket)
	if b == nil {
		return false
	}
	upTo := b.Get(keyUpTo)
	return len(upTo) == 8 && binary.BigEndian.Uint64(upTo) == uint64(tx.ID())
}

// rebuildChecksums rebuilds the checksums if they are stale, as after an older version wrote the file.
func (s *Store) rebuildChecksums() error {
	var done bool
	if err := s.view(func(tx *bbolt.Tx) error { done = hasChecksums(tx); return nil }); done {
		return err
	}
	return s.update(func(tx *bbolt.Tx) error {
		if tx.Bucket(checksumsBucket) != nil {
			if err := tx.DeleteBucket(checksumsBucket); err != nil {
				return err
			}
		}
		b, err := tx.CreateBucket(checksumsBucket)
		if err != nil {
			return err
		}
		return each(tx, func(bucket, k, v []byte) error {
			return b.Put(checksumKey(bucket, k), checksum(v))
		})
	})
}

// each calls visit for every value in the file.
func each(tx *bbolt.Tx, visit func(bucket, k, v []byte) error) error {
	for _, name := range buckets {
		b := tx.Bucket(name)
		if b == nil {
			continue
		}
		if err := b.ForEach(func(k, v []byte) error { return visit(name, k, v) }); err != nil {
			return err
		}
	}
	return nil
}

// verify returns a function that checks a file for corrupt values and, unless owner is empty, for
// another node's identity.
func verify(owner overlay.NodeID) func(*bbolt.DB) error {
	return func(db *bbolt.DB) error {
		return db.View(func(tx *bbolt.Tx) error {
			hasSums := hasChecksums(tx)
			if err := each(tx, func(bucket, k, v []byte) error {
				if hasSums && string(tx.Bucket(checksumsBucket).Get(checksumKey(bucket, k))) != string(checksum(v)) ||
					!hasSums && !json.Valid(v) {
					return fmt.Errorf("%w: %s %q failed its integrity check", disk.ErrDamaged,
						bucket, k)
				}
				return nil
			}); err != nil {
				return err
			}
			if actual := ownerOf(tx); owner != "" && actual != "" && actual != owner {
				return fmt.Errorf("%w: it belongs to node %s, but this is node %s", disk.ErrDamaged,
					actual.Short(), owner.Short())
			}
			return nil
		})
	}
}

// ownerOf returns the node whose identity is in the file, or "".
func ownerOf(tx *bbolt.Tx) overlay.NodeID {
	var id struct{ Node overlay.NodeID }
	if b := tx.Bucket(valuesBucket); b != nil {
		_ = json.Unmarshal(b.Get(keyIdentity), &id)
	}
	return id.Node
}

// copyOwner returns the node whose identity is in the file's backup copy, or "".
func copyOwner(path string) (owner overlay.NodeID) {
	_ = disk.ReadCopy(path, func(tx *bbolt.Tx) error {
		owner = ownerOf(tx)
		return nil
	})
	return owner
}
