package disk

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	asideMark   = ".damaged-"
	missingMark = ".missing-"
	asideTime   = "2006-01-02T150405Z"
	asideKept   = 3 // of each file: one that is damaged again and again must not fill the disk
)

// Aside is what was put aside, since it was damaged.
type Aside struct {
	File string // what it was called when it was in use
	Path string
	When time.Time
	// Missing reports that the file did not exist. Path is then an empty marker.
	Missing bool
}

// PutAside renames a damaged file or directory, so that its place is free and nothing is lost.
func PutAside(path string, now time.Time) (string, error) {
	to := path + asideMark + now.UTC().Format(asideTime)
	if err := os.RemoveAll(to); err != nil { // of the same second
		return "", fmt.Errorf("put %s aside: %w", path, err)
	}
	if err := os.Rename(path, to); err != nil {
		return "", fmt.Errorf("put %s aside: %w", path, err)
	}
	return to, pruneAsides(path)
}

// NoteMissing records that a file was missing and had to be restored, so that Asides reports it.
func NoteMissing(path string, now time.Time) error {
	if err := os.WriteFile(path+missingMark+now.UTC().Format(asideTime), nil, 0o600); err != nil {
		return err
	}
	return pruneAsides(path)
}

// pruneAsides removes all but the newest asides of a file.
func pruneAsides(path string) error {
	var errs []error
	kept := 0
	for _, a := range Asides(filepath.Dir(path)) {
		if a.File != filepath.Base(path) {
			continue
		}
		if kept++; kept > asideKept {
			errs = append(errs, os.RemoveAll(a.Path))
		}
	}
	return errors.Join(errs...)
}

// Asides are all that was put aside in a directory, the newest first.
func Asides(dir string) (out []Aside) {
	entries, _ := os.ReadDir(dir) // one that can't be read has none
	for _, e := range entries {
		for _, mark := range []string{asideMark, missingMark} {
			file, when, ok := strings.Cut(e.Name(), mark)
			if at, err := time.Parse(asideTime, when); ok && err == nil {
				out = append(out, Aside{file, filepath.Join(dir, e.Name()), at, mark == missingMark})
			}
		}
	}
	slices.SortFunc(out, func(a, b Aside) int {
		return cmp.Or(b.When.Compare(a.When), strings.Compare(a.File, b.File))
	})
	return out
}

// RemoveAsides removes all that was put aside in a directory.
func RemoveAsides(dir string) error {
	var errs []error
	for _, a := range Asides(dir) {
		errs = append(errs, os.RemoveAll(a.Path))
	}
	return errors.Join(errs...)
}

// room is what a directory must take before it counts as one that can be written.
const room = 1 << 20

// Writable tries whether a directory takes writes, and has some room. It waits for as long as the
// disk hangs.
func Writable(dir string) error {
	f, err := os.CreateTemp(dir, ".room-")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, room))
	return errors.Join(err, f.Sync(), f.Close(), os.Remove(f.Name()))
}
