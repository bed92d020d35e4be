package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// Rewrite replaces a file with a freshly written copy of its contents. After a failed write, the
// kernel may keep serving data from the page cache that it never retries writing, so continuing
// with the same file would lose that data on power failure. Rewrite does nothing if the file does
// not exist.
func Rewrite(path string) error {
	if err := rewrite(path); err != nil {
		return fmt.Errorf("failed to rewrite %s: %w", path, WrapOpenError(path, err))
	}
	return nil
}

func rewrite(path string) error {
	from, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer from.Close()

	if err := lock(from); err != nil {
		return err
	}
	return WriteFile(path, from)
}

// WriteFile atomically and durably replaces a file with the contents of r. The file has mode 0600.
func WriteFile(path string, r io.Reader) error {
	err := replace(path, func(to *os.File) error {
		_, err := io.Copy(to, r)
		return errors.Join(err, to.Sync())
	})
	if err != nil {
		return err
	}

	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// replace writes a file atomically, but does not sync it.
func replace(path string, write func(*os.File) error) error {
	temporary := path + ".new"
	_ = os.Remove(temporary) // left by an interrupted attempt, possibly with another mode
	f, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	err = errors.Join(write(f), f.Close())
	if err == nil {
		err = os.Rename(temporary, path)
	}
	if err != nil {
		_ = os.Remove(temporary)
	}
	return err
}
