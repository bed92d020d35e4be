// Package disk opens what a node keeps, which may be damaged, and puts aside what is. Over a torn
// file bbolt ends the whole process, from a goroutine of its own; here it is an error.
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
	lockTime  = time.Second // until another process must have let go of the file
	lockEvery = 20 * time.Millisecond
)

// Options are what heddle's files are opened with: locked, then checked, before bbolt reads them.
// A damaged one is ErrDamaged.
func Options() *bbolt.Options {
	opened := false
	return &bbolt.Options{
		Timeout: lockTime, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType,
		OpenFile: func(path string, flag int, mode os.FileMode) (*os.File, error) {
			f, err := os.OpenFile(path, flag, mode)
			if err != nil || opened {
				return f, err
			}
			opened = true
			if err = lock(f); err == nil {
				err = check(f)
			}
			if err != nil {
				f.Close()
				return nil, err
			}
			return f, nil
		},
	}
}

// Open opens or makes a file. One that can't be written, as on a read-only disk, is opened to be
// read: its writes fail.
func Open(path string) (*bbolt.DB, error) {
	db, err := bbolt.Open(path, 0o600, Options())
	if ReadOnly(err) {
		o := Options()
		o.ReadOnly = true
		if db, e := bbolt.Open(path, 0o600, o); e == nil {
			return db, nil
		}
	}
	return db, Explain(path, err)
}

// ReadOnly says whether an error is that of a disk or file that can't be written.
func ReadOnly(err error) bool {
	return errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission)
}

// Explain says what an error of opening a file means.
func Explain(path string, err error) error {
	if errors.Is(err, berrors.ErrTimeout) {
		return overlay.Errorf(overlay.InUse,
			"another heddle daemon has %s open; stop it, or use another --data-dir", path)
	}
	if err != nil {
		return overlay.Errorf(overlay.Internal, "open %s: %w", path, err)
	}
	return nil
}

// lock waits for the lock that bbolt takes, too: what another process is writing looks damaged.
func lock(f *os.File) error {
	for end := time.Now().Add(lockTime); ; time.Sleep(lockEvery) {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return err
		}
		if time.Now().After(end) {
			return berrors.ErrTimeout
		}
	}
}

// Tx is the number of the newest transaction in a file, which only rises. It is 0 for an empty
// file.
func Tx(path string) (uint64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	m, err := newest(f)
	return m.tx, damaged(err)
}

func damaged(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return nil
}

func check(f *os.File) error {
	st, err := f.Stat()
	if err != nil || st.Size() == 0 {
		return err
	}
	return damaged(examine(f, st.Size()))
}
