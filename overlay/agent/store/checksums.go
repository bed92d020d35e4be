package store

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"

	"go.etcd.io/bbolt"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
)

// checksumsBucket holds a checksum of each value, by bucket and key, because a flipped bit can
// produce another valid value. keyLastTx is the last transaction that the checksums cover; older
// versions of heddle do not maintain them.
var (
	checksumsBucket = []byte("sums")
	keyLastTx       = []byte("up to")
)

func checksumKey(bucket, key []byte) []byte { return fmt.Appendf(nil, "%s/%s", bucket, key) }

func checksum(v []byte) []byte {
	return binary.BigEndian.AppendUint32(nil, crc32.Checksum(v, crc32.MakeTable(crc32.Castagnoli)))
}

// writeValue stores a value and its checksum, or deletes both if the value is empty.
func writeValue(tx *bbolt.Tx, bucket, key, value []byte) error {
	values, sums := tx.Bucket(bucket), tx.Bucket(checksumsBucket)
	if len(value) == 0 {
		return errors.Join(values.Delete(key), sums.Delete(checksumKey(bucket, key)))
	}
	return errors.Join(values.Put(key, value), sums.Put(checksumKey(bucket, key), checksum(value)))
}

// hasChecksums reports whether the checksums cover the transaction with an ID.
func hasChecksums(tx *bbolt.Tx, id int) bool {
	b := tx.Bucket(checksumsBucket)
	if b == nil {
		return false
	}
	lastTx := b.Get(keyLastTx)
	return len(lastTx) == 8 && binary.BigEndian.Uint64(lastTx) == uint64(id)
}

// rebuildChecksums replaces stale checksums, as after an older version wrote the file.
func rebuildChecksums(tx *bbolt.Tx) error {
	if tx.Bucket(checksumsBucket) != nil {
		if err := tx.DeleteBucket(checksumsBucket); err != nil {
			return err
		}
	}

	sums, err := tx.CreateBucket(checksumsBucket)
	if err != nil {
		return err
	}
	return forEachValue(tx, func(bucket, k, v []byte) error {
		return sums.Put(checksumKey(bucket, k), checksum(v))
	})
}

// forEachValue calls visit for every value in the file.
func forEachValue(tx *bbolt.Tx, visit func(bucket, k, v []byte) error) error {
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
			if err := verifyValues(tx); err != nil {
				return err
			}

			if actual := ownerOf(tx); owner != "" && actual != "" && actual != owner {
				return fmt.Errorf("%w: it belongs to node %s, but this is node %s", disk.ErrCorrupt,
					actual.Short(), owner.Short())
			}
			return nil
		})
	}
}

// verifyValues checks each value against its checksum. If the checksums are stale, it checks only that
// the value is valid JSON.
func verifyValues(tx *bbolt.Tx) error {
	useChecksums := hasChecksums(tx, tx.ID())
	return forEachValue(tx, func(bucket, k, v []byte) error {
		var intact bool
		if useChecksums {
			intact = bytes.Equal(tx.Bucket(checksumsBucket).Get(checksumKey(bucket, k)), checksum(v))
		} else {
			intact = json.Valid(v)
		}

		if !intact {
			return fmt.Errorf("%w: %s %q failed its integrity check", disk.ErrCorrupt, bucket, k)
		}
		return nil
	})
}

// ownerOf returns the node whose identity is in the file, or "".
func ownerOf(tx *bbolt.Tx) overlay.NodeID {
	var id struct{ Node overlay.NodeID }
	if b := tx.Bucket(valuesBucket); b != nil {
		_ = json.Unmarshal(b.Get(keyIdentity), &id)
	}
	return id.Node
}

// ownerOfBackup returns the node whose identity is in the file's backup copy, or "".
func ownerOfBackup(path string) (owner overlay.NodeID) {
	_ = disk.ReadCopy(path, func(tx *bbolt.Tx) error {
		owner = ownerOf(tx)
		return nil
	})
	return owner
}
