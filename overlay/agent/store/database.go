package store

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"os"
	"sync"
	"syscall"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/heddle-net/heddle/overlay/disk"
)

// minReserve is the least space that the file holds beyond its last page (decision 116).
const minReserve = 4 << 20

// database is the bbolt file. Its methods may block for as long as the disk hangs. Except for backUp,
// they need Store.writing.
type database struct {
	path      string
	size      int64 // up to the end of the last page
	allocated int64 // the file has its blocks up to here

	mu sync.RWMutex // held to replace db
	db *bbolt.DB
}

// position identifies a state of the store.
type position struct {
	Tx       int    `json:"tx"`       // the file's latest transaction
	Sequence uint64 `json:"sequence"` // counts the changes that went through the backlog
}

// keyPosition is in checksumsBucket, whose unknown keys older versions ignore.
var keyPosition = []byte("position")

// read returns everything in the file. The sequence is 0 if an older version wrote last.
func (d *database) read() (all contents, at position, err error) {
	all = contents{}
	err = d.db.View(func(tx *bbolt.Tx) error {
		d.size = tx.Size()
		if b := tx.Bucket(checksumsBucket); b != nil {
			_ = json.Unmarshal(b.Get(keyPosition), &at) // it may be missing
		}
		if at.Tx != tx.ID() {
			at = position{Tx: tx.ID()}
		}

		return forEachValue(tx, func(bucket, k, v []byte) error {
			all[nameOf(bucket, k)] = bytes.Clone(v)
			return nil
		})
	})
	return all, at, err
}

// write commits changes, and returns the transaction's ID.
func (d *database) write(changes contents, sequence uint64) (txID int, err error) {
	commit := func(tx *bbolt.Tx) error {
		txID = tx.ID()
		return writeChanges(tx, changes, position{Tx: txID, Sequence: sequence})
	}

	err = d.db.Update(commit)
	isUnusable := errors.Is(err, berrors.ErrDatabaseReadOnly) || errors.Is(err, berrors.ErrDatabaseNotOpen) ||
		errors.Is(err, berrors.ErrInvalidMapping) // after a lack of memory
	if isUnusable {
		if err = d.reopen(); err == nil {
			err = d.db.Update(commit)
		}
	}

	_ = d.db.View(func(tx *bbolt.Tx) error {
		d.size = tx.Size()
		return nil
	})
	return txID, err
}

func writeChanges(tx *bbolt.Tx, changes contents, at position) error {
	for _, name := range buckets {
		if _, err := tx.CreateBucketIfNotExists(name); err != nil {
			return err
		}
	}
	if !hasChecksums(tx, at.Tx-1) {
		if err := rebuildChecksums(tx); err != nil {
			return err
		}
	}

	for name, value := range changes {
		bucket, key, _ := bytes.Cut([]byte(name), []byte("/"))
		if err := writeValue(tx, bucket, key, value); err != nil {
			return err
		}
	}

	sums := tx.Bucket(checksumsBucket)
	encoded, err := json.Marshal(at)
	return errors.Join(err,
		sums.Put(keyPosition, encoded),
		sums.Put(keyLastTx, binary.BigEndian.AppendUint64(nil, uint64(at.Tx))))
}

// fillReserve allocates the blocks into which the file grows while the disk is full. It fails only for
// a lack of space, because not every file system supports it.
func (d *database) fillReserve() error {
	end := d.size + max(minReserve, d.size) // a transaction copies the pages that it changes
	if end <= d.allocated {
		return nil
	}

	err := disk.Allocate(d.path, d.allocated, end)
	if isFull(err) {
		return err
	}
	if err == nil {
		d.allocated = end
	}
	return nil
}

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// reopen reopens the file for writing, if that is now possible.
func (d *database) reopen() error {
	d.mu.Lock()
	defer d.mu.Unlock()

	f, err := os.OpenFile(d.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Close(), d.db.Close()); err != nil {
		return err
	}

	db, err := disk.Open(d.path)
	if err == nil {
		d.db = db
	}
	return err
}

// compact replaces the file with one that has no deleted data.
func (d *database) compact() error {
	d.mu.Lock()
	defer d.mu.Unlock()

	db, err := disk.Compact(d.db)
	if db != nil {
		d.db, d.allocated = db, 0
	}
	return err
}

// backUp updates the backup copy, if it can.
func (d *database) backUp() {
	d.mu.RLock()
	defer d.mu.RUnlock()
	_ = disk.Copy(d.db)
}
