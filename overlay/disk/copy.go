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

// OpenOrRestore opens a database that Copy backs up. If the file is corrupt, missing or older than its
// copy, it is quarantined and replaced by the copy, and cause gives the reason. validate checks the
// contents; if it returns ErrCorrupt, the file is treated as corrupt.
func OpenOrRestore(path string, validate func(*bbolt.DB) error) (db *bbolt.DB, cause, err error) {
	copyTx, _ := LatestTxID(path + copySuffix) // 0 if there is no readable copy
	db, err = openValid(path, copyTx, validate)
	if !errors.Is(err, ErrCorrupt) {
		return db, nil, err
	}
	cause = err

	quarantined, err := Quarantine(path, time.Now())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		_ = NoteMissing(path, time.Now()) // the caller reports the cause in any case
	case IsReadOnly(err) && copyTx > 0:
		db, err = openValid(path+copySuffix, copyTx, validate)
		return db, cause, err
	case err != nil:
		return nil, cause, errors.Join(cause, err)
	default:
		cause = fmt.Errorf("%w; quarantined as %s", cause, quarantined)
	}

	if copyTx > 0 {
		if err := restoreCopy(path); err != nil {
			return nil, cause, fmt.Errorf("failed to restore %s from its copy: %w", path, err)
		}
		db, err = openValid(path, copyTx, validate)
		if !errors.Is(err, ErrCorrupt) {
			return db, cause, err
		}
		cause = errors.Join(cause, fmt.Errorf("its copy is also unusable: %w", err))
		if err := errors.Join(os.Remove(path), os.Remove(path+copySuffix)); err != nil {
			return nil, cause, err
		}
	}

	db, err = Open(path) // an empty database
	return db, cause, err
}

// openValid opens and validates a database, which must be at least as new as transaction copyTx.
func openValid(path string, copyTx uint64, validate func(*bbolt.DB) error) (*bbolt.DB, error) {
	tx, err := LatestTxID(path)
	isMissingOrEmpty := errors.Is(err, fs.ErrNotExist) || (err == nil && tx == 0)
	if isMissingOrEmpty && copyTx > 0 {
		return nil, fmt.Errorf("%s: %w: it is missing or empty", path, ErrCorrupt)
	}
	if err == nil && tx < copyTx {
		return nil, fmt.Errorf("%s: %w: it is older than its copy", path, ErrCorrupt)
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

// restoreCopy replaces a database with its copy.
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
	temporary := path + ".new"
	_ = os.Remove(temporary) // left by an interrupted attempt

	compacted, err := Open(temporary)
	if err != nil {
		return db, err
	}
	if err := errors.Join(bbolt.Compact(compacted, db, 0), compacted.Close()); err != nil {
		return db, errors.Join(err, os.Remove(temporary))
	}

	if err := db.Close(); err != nil {
		return nil, err
	}
	// Compaction resets the transaction ID, so the old copy would appear newer.
	err = os.Remove(path + copySuffix)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = os.Rename(temporary, path)
	}
	db, openErr := Open(path)
	return db, errors.Join(err, openErr)
}

// ReadCopy calls read with a transaction on the backup of the database at path.
func ReadCopy(path string, read func(*bbolt.Tx) error) error {
	db, err := bbolt.Open(path+copySuffix, 0o600, readOnlyOptions())
	if err != nil {
		return err
	}
	return errors.Join(db.View(read), db.Close())
}
