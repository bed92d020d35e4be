// Package disk opens bbolt databases safely and quarantines corrupt files. bbolt crashes the
// process on a corrupt file, from its own goroutine; this package checks the file first and returns
// an error instead.
// Package autolock, below this one, encrypts a manager's secrets at rest.
package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/heddle-net/heddle/overlay"
)

const (
	lockTimeout      = time.Second // how long to wait for another process to release the file
	lockPollInterval = 20 * time.Millisecond
)

// Options returns bbolt options that lock and check a file before bbolt reads it. Opening a corrupt
// file fails with ErrCorrupt.
func Options() *bbolt.Options {
	checked := false // bbolt opens the file again to copy it
	openFile := func(path string, flag int, mode os.FileMode) (*os.File, error) {
		f, err := os.OpenFile(path, flag, mode)
		if err != nil || checked {
			return f, err
		}
		checked = true
		if err := lockAndCheck(f); err != nil {
			f.Close()
			return nil, err
		}
		return f, nil
	}

	return &bbolt.Options{
		Timeout:        lockTimeout,
		NoFreelistSync: true,
		FreelistType:   bbolt.FreelistMapType,
		OpenFile:       openFile,
	}
}

func readOnlyOptions() *bbolt.Options {
	options := Options()
	options.ReadOnly = true
	return options
}

// Open opens or creates a database. If the file is not writable, as on a read-only disk, it is
// opened read-only and writes fail.
func Open(path string) (*bbolt.DB, error) {
	db, err := bbolt.Open(path, 0o600, Options())
	if IsReadOnly(err) {
		if db, err := bbolt.Open(path, 0o600, readOnlyOptions()); err == nil {
			return db, nil
		}
	}
	return db, WrapOpenError(path, err)
}

// IsReadOnly reports whether err means that a disk or file is not writable.
func IsReadOnly(err error) bool {
	return errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission)
}

// WrapOpenError adds a kind and the path to an error from opening a database. It returns nil if err
// is nil.
func WrapOpenError(path string, err error) error {
	if errors.Is(err, berrors.ErrTimeout) {
		return overlay.Errorf(overlay.InUse,
			"%s is in use by another heddle daemon; stop it, or use another --data-dir", path)
	}
	if err != nil {
		return overlay.Errorf(overlay.Internal, "failed to open %s: %w", path, err)
	}
	return nil
}

// lock takes the same file lock as bbolt, because a file that another process is writing would look
// corrupt.
func lock(f *os.File) error {
	deadline := time.Now().Add(lockTimeout)
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return err
		}
		if time.Now().After(deadline) {
			return berrors.ErrTimeout
		}
		time.Sleep(lockPollInterval)
	}
}

// LatestTxID returns the ID of the newest transaction in a database, or 0 for an empty file. IDs only
// increase.
func LatestTxID(path string) (uint64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	m, err := newestMeta(f)
	return m.tx, damaged(err)
}

// damaged wraps err, if any, in ErrCorrupt.
func damaged(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return nil
}

// lockAndCheck locks a database file, and returns ErrCorrupt if it is corrupt.
func lockAndCheck(f *os.File) error {
	if err := lock(f); err != nil {
		return err
	}
	st, err := f.Stat()
	if err != nil || st.Size() == 0 {
		return err
	}
	return damaged(examine(f, st.Size()))
}
