package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"go.etcd.io/bbolt"
)

const copyMark = ".copy"

// Restore opens a file of which Copy makes copies. Where it is damaged, missing or older than its
// copy, it is put aside, and the copy takes its place: why says so. sound looks at what the form of
// the file does not show; its ErrDamaged counts as that of the file.
func Restore(path string, sound func(*bbolt.DB) error) (db *bbolt.DB, why, err error) {
	copied, _ := Tx(path + copyMark) // 0: there is none that can be read
	if db, why = openSound(path, copied, sound); !errors.Is(why, ErrDamaged) {
		return db, nil, why
	}
	aside, err := PutAside(path, time.Now())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		_ = NoteMissing(path, time.Now()) // the caller reports why in any case
	case ReadOnly(err) && copied > 0:
		db, err = openSound(path+copyMark, copied, sound)
		return db, why, err
	case err != nil:
		return nil, why, errors.Join(why, err)
	default:
		why = fmt.Errorf("%w; it is kept as %s", why, aside)
	}
	if copied > 0 {
		if err := takeCopy(path); err != nil {
			return nil, why, fmt.Errorf("take the copy of %s: %w", path, err)
		}
		if db, err = openSound(path, copied, sound); !errors.Is(err, ErrDamaged) {
			return db, why, err
		}
		why = errors.Join(why, fmt.Errorf("its copy, too: %w", err))
		if err := errors.Join(os.Remove(path), os.Remove(path+copyMark)); err != nil {
			return nil, why, err
		}
	}
	db, err = Open(path)
	return db, why, err
}

// openSound opens a file that is as new as its copy.
func openSound(path string, copied uint64, sound func(*bbolt.DB) error) (*bbolt.DB, error) {
	tx, err := Tx(path)
	switch {
	case copied > 0 && (errors.Is(err, fs.ErrNotExist) || (err == nil && tx == 0)):
		return nil, fmt.Errorf("%s: %w: it is missing or empty", path, ErrDamaged)
	case err == nil && tx < copied:
		return nil, fmt.Errorf("%s: %w: it is older than its copy", path, ErrDamaged)
	}
	db, err := Open(path)
	if err != nil {
		return nil, err
	}
	if err := sound(db); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), db.Close())
	}
	return db, nil
}

func takeCopy(path string) error {
	from, err := os.Open(path + copyMark)
	if err != nil {
		return err
	}
	defer from.Close()
	return replace(path, func(to *os.File) error {
		_, err := io.Copy(to, from)
		return errors.Join(err, to.Sync())
	})
}

// Copy makes a copy of an open file beside it. It is not synced: a power failure spares the file.
func Copy(db *bbolt.DB) error {
	return replace(db.Path()+copyMark, func(to *os.File) error {
		return db.View(func(tx *bbolt.Tx) error {
			_, err := tx.WriteTo(to)
			return err
		})
	})
}

// Renew writes an open file anew, without what was deleted in it, and returns it, open again.
// Its copy goes: make another.
func Renew(db *bbolt.DB) (*bbolt.DB, error) {
	path := db.Path()
	next := path + ".new"
	_ = os.Remove(next) // of one that was not finished
	to, err := Open(next)
	if err != nil {
		return db, err
	}
	if err := errors.Join(bbolt.Compact(to, db, 0), to.Close()); err != nil {
		return db, errors.Join(err, os.Remove(next))
	}
	if err := db.Close(); err != nil {
		return nil, err
	}
	// It is newer by the number of its transactions.
	if err = os.Remove(path + copyMark); err == nil || errors.Is(err, fs.ErrNotExist) {
		err = os.Rename(next, path)
	}
	db, e := Open(path)
	return db, errors.Join(err, e)
}

// replace writes a file, all of it or nothing.
func replace(path string, write func(*os.File) error) error {
	f, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err = errors.Join(write(f), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
	}
	return err
}

// ReadCopy reads the copy of a file.
func ReadCopy(path string, read func(*bbolt.Tx) error) error {
	o := Options()
	o.ReadOnly = true
	db, err := bbolt.Open(path+copyMark, 0o600, o)
	if err != nil {
		return err
	}
	return errors.Join(db.View(read), db.Close())
}
