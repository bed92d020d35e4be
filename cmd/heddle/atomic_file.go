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
func writeFileAtomic(path string, replace bool, write func(io.Writer) error) error {
	if err := checkTarget(path, replace); err != nil {
		return err
	}

	dir := filepath.Dir(path)
	temp, err := os.CreateTemp(dir, "."+filepath.Base(path)+".") // with mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())

	err = write(temp)
	if err == nil {
		err = temp.Sync()
	}
	if err := errors.Join(err, temp.Close()); err != nil {
		return err
	}

	if err := moveIntoPlace(temp.Name(), path, replace); err != nil {
		return err
	}
	return syncDir(dir)
}

// writeBytesAtomic is like writeFileAtomic for contents that are in memory.
func writeBytesAtomic(path string, replace bool, contents []byte) error {
	return writeFileAtomic(path, replace, func(w io.Writer) error {
		_, err := w.Write(contents)
		return err
	})
}

// checkTarget returns an error if something at path must not be overwritten.
func checkTarget(path string, replace bool) error {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return overlay.Errorf(overlay.Exists, "%s exists and is not a regular file", path)
	case !replace:
		return existsError(path)
	}
	return nil
}

// moveIntoPlace gives the file temp the name path. It may keep its old name too.
func moveIntoPlace(temp, path string, replace bool) error {
	if replace {
		return os.Rename(temp, path)
	}

	err := os.Link(temp, path)
	switch {
	case errors.Is(err, fs.ErrExist): // created since the check
		return existsError(path)
	case err != nil: // not every file system supports hard links
		return os.Rename(temp, path)
	}
	return nil
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	_ = dir.Sync() // not supported on every system
	return nil
}

func existsError(path string) error {
	return overlay.Errorf(overlay.Exists,
		"%s already exists; choose another name, or use --force to overwrite it", path)
}
