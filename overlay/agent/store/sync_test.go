//go:build linux

package store

import (
	"path/filepath"
	"testing"

	"github.com/heddle-net/heddle/overlay/disk/disktest"
)

func TestSavesAreSynced(t *testing.T) {
	disktest.Unsynced(t, func(dir string, fail func()) error {
		s, err := Open(filepath.Join(dir, "node.db"), "")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.NextNumber(0); err != nil {
			t.Fatal(err)
		}
		fail()
		_, err = s.NextNumber(0)
		return err
	})
}
