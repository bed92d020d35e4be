package raftnode

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// After SetLock, neither old nor new data is readable without the lock, and the manager keeps
// working.
func TestSetLockEncryptsLogAndSnapshots(t *testing.T) {
	g := newGroup(t, 3)
	g.startAll()
	const secret = "the secret key of a CA"
	g.propose(secret)
	m, lock := g.leader(), autolock.New()
	secretOnDisk := func() bool {
		t.Helper()
		found := false
		if err := filepath.WalkDir(m.dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			b, err := os.ReadFile(path)
			found = found || bytes.Contains(b, []byte(secret))
			return err
		}); err != nil {
			t.Fatal(err)
		}
		return found
	}
	if err := m.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	if !secretOnDisk() {
		t.Fatal("secret not found on the unencrypted disk")
	}
	for range 2 { // the second call does nothing
		if err := m.SetLock(lock); err != nil {
			t.Fatal(err)
		}
	}
	if secretOnDisk() {
		t.Error("the secret is still on disk in plaintext")
	}
	g.propose(secret + "'s successor")
	if err := m.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	if secretOnDisk() {
		t.Error("a later entry is on disk in plaintext")
	}
	m.shutdown()
	if _, err := Open(m.config()); err == nil {
		t.Error("Open succeeded without the lock")
	}
	m.lock = lock
	m.open()
	m.run()
	g.propose("last")
	want := []string{secret, secret + "'s successor", "last"}
	m.wait("all entries", func() bool { return slices.Equal(m.state.all(), want) })
	g.expectCommands(want)
}

// corruptsCopy is a log file that overwrites its encrypted copy when it is closed.
type corruptsCopy struct {
	store
	path string
}

func (s corruptsCopy) Close() error {
	return errors.Join(s.store.Close(), os.WriteFile(s.path+".new", []byte("corrupt"), 0o600))
}

// If the encrypted file cannot replace the old one, that stays usable for another attempt.
func TestFailedSetLockKeepsTheLog(t *testing.T) {
	path := filepath.Join(t.TempDir(), logFile)
	file, err := openFile(path)
	if err != nil {
		t.Fatal(err)
	}
	log := &encryptedLog{path: path, file: corruptsCopy{file, path}}
	defer func() { log.file.Close() }()
	if err := log.StoreLog(&raft.Log{Index: 1, Data: []byte("entry")}); err != nil {
		t.Fatal(err)
	}

	lock := autolock.New()
	for _, wantFailure := range []bool{true, false} {
		if err := log.setLock(lock, nil); (err != nil) != wantFailure {
			t.Fatalf("setLock returned %v; want failure = %t", err, wantFailure)
		}
		var entry raft.Log
		if err := log.GetLog(1, &entry); err != nil || string(entry.Data) != "entry" {
			t.Fatalf("after failure = %t: read %q, %v", wantFailure, entry.Data, err)
		}
	}
}
