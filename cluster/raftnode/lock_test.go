package raftnode

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/internal/disk/autolock"
)

// What a manager has on its disk can be read with its lock alone, also what it had before, and it goes
// on as the manager that it was.
func TestLock(t *testing.T) {
	g := newGroup(t, 3)
	g.up()
	const secret = "the secret key of a CA"
	g.propose(secret)
	m, lock := g.leader(), autolock.New()
	holds := func() bool {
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
	if !holds() {
		t.Fatal("the test does not see a secret that is there")
	}
	for range 2 { // the second time there is nothing to do
		if err := SetLock(m.Node, lock); err != nil {
			t.Fatal(err)
		}
	}
	if holds() {
		t.Error("the secret can be read")
	}
	g.propose(secret + "'s successor")
	if err := m.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	if holds() {
		t.Error("what came later can be read")
	}
	m.end()
	if _, err := Open(m.config()); err == nil {
		t.Error("it opens without the lock")
	}
	m.lock = lock
	m.open()
	m.run()
	g.propose("last")
	want := []string{secret, secret + "'s successor", "last"}
	m.wait("all entries", func() bool { return slices.Equal(m.state.all(), want) })
	g.agree(want)
}
