package testenv

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// FullDisk returns a directory in which files can be created but not written, until makeRoom is
// called. A write that fails there leaves the same empty file as a crash right before it.
func FullDisk(t testing.TB) (dir string, makeRoom func()) {
	t.Helper()
	NeedRoot(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	root := t.TempDir()
	must(syscall.Mount("tmpfs", root, "tmpfs", 0, "nr_blocks=1"))
	t.Cleanup(func() { must(syscall.Unmount(root, syscall.MNT_DETACH)) })

	dir, filler := filepath.Join(root, "dir"), filepath.Join(root, "filler")
	must(os.Mkdir(dir, 0o755))
	must(os.WriteFile(filler, []byte{0}, 0o600))
	return dir, func() { must(os.Remove(filler)) }
}
