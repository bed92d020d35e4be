package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// Rewrite writes all that can be read of a file into a new one that takes its place. Where a write
// has failed the kernel may go on to show what is not on the disk, and not try that again: who goes
// on with the file would lose it when the power fails. A file that is not there stays so.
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
		return fmt.Errorf("write %s anew: %w", path, Explain(path, err))
	}
	return nil
}

// syncDir makes sure that a file that was renamed keeps its name.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
