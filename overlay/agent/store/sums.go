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

// sums has a checksum of each value, by bucket and key: a flipped bit may leave another that is as
// valid. keyUpTo says up to which transaction they hold; an older heddle writes without them.
var (
	sums    = []byte("sums")
	keyUpTo = []byte("up to")
)

func sumKey(bucket, key []byte) []byte { return fmt.Appendf(nil, "%s/%s", bucket, key) }

func sumOf(v []byte) []byte {
	return binary.BigEndian.AppendUint32(nil, crc32.Checksum(v, crc32.MakeTable(crc32.Castagnoli)))
}

// update is one change of the file, with its sums. A file that could only be read when it was
// opened may be one that can be written by now.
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
		if b := tx.Bucket(sums); b != nil {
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

// reopen opens the file to be written, or fails while it can't be.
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
	if b := tx.Bucket(sums); b != nil {
		if err := b.Put(sumKey(bucket, key), sumOf(value)); err != nil {
			return err
		}
	}
	return tx.Bucket(bucket).Put(key, value)
}

func remove(tx *bbolt.Tx, bucket, key []byte) error {
	if b := tx.Bucket(sums); b != nil {
		if err := b.Delete(sumKey(bucket, key)); err != nil {
			return err
		}
	}
	return tx.Bucket(bucket).Delete(key)
}

// summed says whether the file's sums are those of its newest transaction.
func summed(tx *bbolt.Tx) bool {
	b := tx.Bucket(sums)
	if b == nil {
		return false
	}
	upTo := b.Get(keyUpTo)
	return len(upTo) == 8 && binary.BigEndian.Uint64(upTo) == uint64(tx.ID())
}

// sumAll makes the sums of a file that an older heddle has written.
func (s *Store) sumAll() error {
	var done bool
	if err := s.view(func(tx *bbolt.Tx) error { done = summed(tx); return nil }); done {
		return err
	}
	return s.update(func(tx *bbolt.Tx) error {
		if tx.Bucket(sums) != nil {
			if err := tx.DeleteBucket(sums); err != nil {
				return err
			}
		}
		b, err := tx.CreateBucket(sums)
		if err != nil {
			return err
		}
		return each(tx, func(bucket, k, v []byte) error {
			return b.Put(sumKey(bucket, k), sumOf(v))
		})
	})
}

// each visits all values of a file.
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

// sound looks for values that are not as they were written, and for a file of another node than
// its owner; "" is any.
func sound(owner overlay.NodeID) func(*bbolt.DB) error {
	return func(db *bbolt.DB) error {
		return db.View(func(tx *bbolt.Tx) error {
			known := summed(tx)
			if err := each(tx, func(bucket, k, v []byte) error {
				if known && string(tx.Bucket(sums).Get(sumKey(bucket, k))) != string(sumOf(v)) ||
					!known && !json.Valid(v) {
					return fmt.Errorf("%w: %s %q is not as it was written", disk.ErrDamaged,
						bucket, k)
				}
				return nil
			}); err != nil {
				return err
			}
			if of := ownerOf(tx); owner != "" && of != "" && of != owner {
				return fmt.Errorf("%w: it is of node %s, and this is %s", disk.ErrDamaged,
					of.Short(), owner.Short())
			}
			return nil
		})
	}
}

// ownerOf is the node whose identity a file has, or "".
func ownerOf(tx *bbolt.Tx) overlay.NodeID {
	var id struct{ Node overlay.NodeID }
	if b := tx.Bucket(single); b != nil {
		_ = json.Unmarshal(b.Get(keyIdentity), &id)
	}
	return id.Node
}

// copyOwner is the node whose identity the copy of a file has, or "".
func copyOwner(path string) (owner overlay.NodeID) {
	_ = disk.ReadCopy(path, func(tx *bbolt.Tx) error {
		owner = ownerOf(tx)
		return nil
	})
	return owner
}
