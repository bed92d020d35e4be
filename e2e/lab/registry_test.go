//go:build linux

package lab

import (
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// Each new lab sweeps the directory in which other labs are running or being removed.
func TestLabsCloseWhileOthersStart(t *testing.T) {
	base := t.TempDir()
	var owners sync.WaitGroup
	for range 4 {
		owners.Go(func() {
			for range 500 {
				if err := claimAndClose(base); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	owners.Wait()

	if left, _ := filepath.Glob(filepath.Join(base, "lab-*")); len(left) > 0 {
		t.Errorf("the labs left %v", left)
	}
}

// An owner that is killed during Close may have removed its lock already.
func TestPartlyRemovedLabIsSwept(t *testing.T) {
	base := t.TempDir()
	abandoned := filepath.Join(base, "abandoned")
	if err := os.MkdirAll(filepath.Join(abandoned, "n1"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := claimAndClose(base); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(abandoned); !os.IsNotExist(err) {
		t.Errorf("the abandoned lab was not removed: %v", err)
	}
}

// claimAndClose creates and closes a lab without hosts.
func claimAndClose(base string) error {
	dir, lock, err := claimDir(base, "lab")
	if err != nil {
		return err
	}
	l := &Lab{dir: dir, lock: lock, close: func() {}}
	if err := recordHosts(dir, nil); err != nil {
		return err
	}
	return l.Close()
}
