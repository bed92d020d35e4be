//go:build linux

package pki

import (
	"path/filepath"
	"testing"

	"github.com/heddle-net/heddle/overlay/disk/disktest"
)

func TestIdentityIsSynced(t *testing.T) {
	disktest.Unsynced(t, func(dir string, fail func()) error {
		id, err := NewIdentity()
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, "identity.json")
		if err := id.Save(path); err != nil {
			t.Fatal(err)
		}
		fail()
		return id.Save(path)
	})
}
