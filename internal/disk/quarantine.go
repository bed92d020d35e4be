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
	corruptInfix   = ".damaged-"
	missingInfix   = ".missing-"
	markTimeLayout = "2006-01-02T150405Z"
	maxQuarantined = 3 // per file, so that repeated corruption cannot fill the disk
)

// Quarantined describes a corrupt file that was moved aside.
type Quarantined struct {
	File string // the original name
	Path string
	When time.Time
	// Missing reports that the file did not exist. Path is then an empty marker.
	Missing bool
}

// Quarantine renames a corrupt file or directory, which frees its path without losing its contents.
// It returns the new path.
func Quarantine(path string, now time.Time) (string, error) {
	to := path + corruptInfix + now.UTC().Format(markTimeLayout)
	if err := os.RemoveAll(to); err != nil { // from the same second
		return "", fmt.Errorf("failed to quarantine %s: %w", path, err)
	}
	if err := os.Rename(path, to); err != nil {
		return "", fmt.Errorf("failed to quarantine %s: %w", path, err)
	}
	return to, pruneQuarantined(path)
}

// NoteMissing records that a file was missing and had to be restored, so that ListQuarantined
// reports it.
func NoteMissing(path string, now time.Time) error {
	if err := os.WriteFile(path+missingInfix+now.UTC().Format(markTimeLayout), nil, 0o600); err != nil {
		return err
	}
	return pruneQuarantined(path)
}

// pruneQuarantined removes all but the newest quarantined versions of a file.
func pruneQuarantined(path string) error {
	var errs []error
	kept := 0
	for _, a := range ListQuarantined(filepath.Dir(path)) {
		if a.File != filepath.Base(path) {
			continue
		}
		if kept++; kept > maxQuarantined {
			errs = append(errs, os.RemoveAll(a.Path))
		}
	}
	return errors.Join(errs...)
}

// ListQuarantined returns the quarantined files in dir, newest first.
func ListQuarantined(dir string) (out []Quarantined) {
	entries, _ := os.ReadDir(dir) // treat an unreadable directory as empty
	for _, e := range entries {
		for _, mark := range []string{corruptInfix, missingInfix} {
			file, when, ok := strings.Cut(e.Name(), mark)
			if at, err := time.Parse(markTimeLayout, when); ok && err == nil {
				out = append(out, Quarantined{file, filepath.Join(dir, e.Name()), at, mark == missingInfix})
			}
		}
	}
	slices.SortFunc(out, func(a, b Quarantined) int {
		return cmp.Or(b.When.Compare(a.When), strings.Compare(a.File, b.File))
	})
	return out
}

// RemoveQuarantined removes all quarantined files in dir.
func RemoveQuarantined(dir string) error {
	var errs []error
	for _, a := range ListQuarantined(dir) {
		errs = append(errs, os.RemoveAll(a.Path))
	}
	return errors.Join(errs...)
}

// minFreeSpace is how many bytes a directory must accept to count as writable.
const minFreeSpace = 1 << 20

// Writable checks that dir is writable and has some free space. It blocks for as long as the disk
// hangs.
func Writable(dir string) error {
	f, err := os.CreateTemp(dir, ".room-")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, minFreeSpace))
	return errors.Join(err, f.Sync(), f.Close(), os.Remove(f.Name()))
}
