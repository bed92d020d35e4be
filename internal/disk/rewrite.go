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
	from, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		defer from.Close()
		err = lock(from)
	}
	if err == nil {
		err = replace(path, func(to *os.File) error {
			_, err := io.Copy(to, from)
			return errors.Join(err, to.Sync())
		})
	}
	if err == nil {
		err = syncDir(filepath.Dir(path))
	}
	if err != nil {
		return fmt.Errorf("failed to rewrite %s: %w", path, WrapOpenError(path, err))
	}
	return nil
}

// syncDir makes renames in dir durable.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
