package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"go.etcd.io/bbolt"
)

const copySuffix = ".copy"

// Restore opens a database that Copy backs up. If the file is corrupt, missing or older than its
// copy, it is quarantined and replaced by the copy, and cause gives the reason. validate checks the
// contents; if it returns ErrDamaged, the file is treated as corrupt.
func Restore(path string, validate func(*bbolt.DB) error) (db *bbolt.DB, cause, err error) {
	copied, _ := Tx(path + copySuffix) // 0 if there is no readable copy
	if db, cause = openValid(path, copied, validate); !errors.Is(cause, ErrDamaged) {
		return db, nil, cause
	}
	quarantined, err := Quarantine(path, time.Now())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		_ = NoteMissing(path, time.Now()) // the caller reports the cause in any case
	case ReadOnly(err) && copied > 0:
		db, err = openValid(path+copySuffix, copied, validate)
		return db, cause, err
	case err != nil:
		return nil, cause, errors.Join(cause, err)
	default:
		cause = fmt.Errorf("%w; quarantined as %s", cause, quarantined)
	}
	if copied > 0 {
		if err := restoreCopy(path); err != nil {
			return nil, cause, fmt.Errorf("failed to restore %s from its copy: %w", path, err)
		}
		if db, err = openValid(path, copied, validate); !errors.Is(err, ErrDamaged) {
			return db, cause, err
		}
		cause = errors.Join(cause, fmt.Errorf("its copy is also unusable: %w", err))
		if err := errors.Join(os.Remove(path), os.Remove(path+copySuffix)); err != nil {
			return nil, cause, err
		}
	}
	db, err = Open(path)
	return db, cause, err
}

// openValid opens and validates a database, which must be at least as new as transaction copied.
func openValid(path string, copied uint64, validate func(*bbolt.DB) error) (*bbolt.DB, error) {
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
	if err := validate(db); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), db.Close())
	}
	return db, nil
}

func restoreCopy(path string) error {
	from, err := os.Open(path + copySuffix)
	if err != nil {
		return err
	}
	defer from.Close()
	return WriteFile(path, from)
}

// Copy writes a backup next to an open database. The copy is not synced, because the original
// survives a power failure.
func Copy(db *bbolt.DB) error {
	return replace(db.Path()+copySuffix, func(to *os.File) error {
		return db.View(func(tx *bbolt.Tx) error {
			_, err := tx.WriteTo(to)
			return err
		})
	})
}

// Compact rewrites an open database so that no deleted data remains in it, and returns it reopened.
// It removes the backup; call Copy to create a new one.
func Compact(db *bbolt.DB) (*bbolt.DB, error) {
	path := db.Path()
	next := path + ".new"
	_ = os.Remove(next) // left by an interrupted attempt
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
	// Compaction resets the transaction ID, so the old copy would appear newer.
	if err = os.Remove(path + copySuffix); err == nil || errors.Is(err, fs.ErrNotExist) {
		err = os.Rename(next, path)
	}
	db, e := Open(path)
	return db, errors.Join(err, e)
}

// ReadCopy calls read with a transaction on the backup of the database at path.
func ReadCopy(path string, read func(*bbolt.Tx) error) error {
	o := Options()
	o.ReadOnly = true
	db, err := bbolt.Open(path+copySuffix, 0o600, o)
	if err != nil {
		return err
	}
	return errors.Join(db.View(read), db.Close())
}
