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
	timeLayout     = "2006-01-02T150405Z"
	maxQuarantined = 3 // per file, so that repeated corruption cannot fill the disk
)

// Quarantined describes a corrupt file that Quarantine has renamed.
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
	to := path + corruptInfix + now.UTC().Format(timeLayout)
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
	marker := path + missingInfix + now.UTC().Format(timeLayout)
	if err := os.WriteFile(marker, nil, 0o600); err != nil {
		return err
	}
	return pruneQuarantined(path)
}

// pruneQuarantined removes all but the newest quarantined versions of a file.
func pruneQuarantined(path string) error {
	var errs []error
	versions := 0
	for _, q := range ListQuarantined(filepath.Dir(path)) {
		if q.File != filepath.Base(path) {
			continue
		}
		versions++
		if versions > maxQuarantined {
			errs = append(errs, os.RemoveAll(q.Path))
		}
	}
	return errors.Join(errs...)
}

// ListQuarantined returns the quarantined files in dir, newest first.
func ListQuarantined(dir string) (files []Quarantined) {
	entries, _ := os.ReadDir(dir) // treat an unreadable directory as empty
	for _, e := range entries {
		for _, infix := range []string{corruptInfix, missingInfix} {
			original, timestamp, ok := strings.Cut(e.Name(), infix)
			when, err := time.Parse(timeLayout, timestamp)
			if !ok || err != nil {
				continue
			}
			files = append(files, Quarantined{
				File:    original,
				Path:    filepath.Join(dir, e.Name()),
				When:    when,
				Missing: infix == missingInfix,
			})
		}
	}

	slices.SortFunc(files, func(a, b Quarantined) int {
		return cmp.Or(b.When.Compare(a.When), strings.Compare(a.File, b.File))
	})
	return files
}

// RemoveQuarantined removes all quarantined files in dir.
func RemoveQuarantined(dir string) error {
	var errs []error
	for _, q := range ListQuarantined(dir) {
		errs = append(errs, os.RemoveAll(q.Path))
	}
	return errors.Join(errs...)
}

// minFreeSpace is how many bytes a directory must accept to count as writable.
const minFreeSpace = 1 << 20

// CheckWritable checks that dir is writable and has some free space. It blocks for as long as the disk
// hangs.
func CheckWritable(dir string) error {
	f, err := os.CreateTemp(dir, ".room-")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, minFreeSpace))
	return errors.Join(err, f.Sync(), f.Close(), os.Remove(f.Name()))
}
