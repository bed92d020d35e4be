package raftnode

import (
	"errors"
	"os"
	"testing"

	"github.com/heddle-net/heddle/overlay/disk"
)

// replace replaces the contents of directory to with those of from.
func replace(t *testing.T, from, to string) {
	t.Helper()
	if err := errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from))); err != nil {
		t.Fatal(err)
	}
}

// A rollback of the whole directory is detected, and a new log is not mistaken for one.
func TestDirectoryRollbackIsDetected(t *testing.T) {
	m := stoppedManagerWith(t, "a")
	image := t.TempDir()
	replace(t, m.dir, image)
	m.open()
	m.run()
	m.wait("leader", m.IsLeader)
	m.c.propose("b")
	m.shutdown()
	replace(t, image, m.dir)
	if _, err := Open(m.config()); !errors.Is(err, ErrRolledBack) {
		t.Errorf("rolled-back directory: got %v, want a rollback error", err)
	}
	if err := AcceptRollback(m.dir); err != nil {
		t.Fatal(err)
	}
	mustOpen := func(what string) {
		t.Helper()
		n, err := Open(m.config())
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		n.Close()
	}
	mustOpen("an accepted rollback")
	mustOpen("the same again")
	if err := os.RemoveAll(m.dir); err != nil {
		t.Fatal(err)
	}
	mustOpen("a new log")
	// Older versions kept the transaction number in the directory, without an ID.
	tx, err := disk.LatestTxID(m.dir + "/" + logFile)
	if err != nil {
		t.Fatal(err)
	}
	old := (&rollbackGuard{logPath: m.dir + "/" + logFile}).encode(tx + 5)
	if err := os.WriteFile(idFilePath(m.dir), old, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(m.config()); !errors.Is(err, ErrRolledBack) {
		t.Errorf("the guard file of an older version: %v", err)
	}
}
