package main

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/heddle-net/heddle/overlay"
)

// writeFileAtomic atomically writes a file that only its owner can read, and syncs it to disk. It
// overwrites an existing file only if replace is set.
func writeFileAtomic(path string, replace bool, write func(io.Writer) error) (err error) {
	switch st, err := os.Lstat(path); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case !st.Mode().IsRegular():
		return overlay.Errorf(overlay.Exists, "%s exists and is not a regular file", path)
	case !replace:
		return existsError(path)
	}
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, "."+filepath.Base(path)+".") // with mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	if err = write(f); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if replace {
		err = os.Rename(f.Name(), path)
	} else if err = os.Link(f.Name(), path); errors.Is(err, fs.ErrExist) { // created since the check
		return existsError(path)
	} else if err != nil { // not every file system supports hard links
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return err
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	_ = d.Sync() // not supported on every system
	return nil
}

func existsError(path string) error {
	return overlay.Errorf(overlay.Exists,
		"%s already exists; choose another name, or use --force to overwrite it", path)
}
