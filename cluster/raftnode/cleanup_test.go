package raftnode

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// A manager that was down long enough to receive a snapshot has a gap in its log before that
// snapshot. The log is still valid.
func TestLogWithGapBeforeSnapshot(t *testing.T) {
	g := newGroup(t, 3)
	g.startAll()
	g.propose("a")
	g.expectCommands([]string{"a"})
	l := g.leader()
	late := g.members[0]
	if late == l {
		late = g.members[1]
	}
	late.shutdown()
	for _, s := range []string{"b", "c", "d"} {
		g.propose(s)
	}
	c := l.raft.Load().ReloadableConfig()
	c.TrailingLogs = 1
	if err := l.raft.Load().ReloadConfig(c); err != nil {
		t.Fatal(err)
	}
	if err := l.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	late.open()
	late.run()
	g.propose("e")
	g.expectCommands([]string{"a", "b", "c", "d", "e"})
	late.shutdown()
	for range 2 { // before and after the cleanup
		n, err := Open(late.config())
		if err != nil {
			t.Fatal(err)
		}
		n.Close()
	}
	late.open()
	late.run()
	g.expectCommands([]string{"a", "b", "c", "d", "e"})
}

// A partly written snapshot is removed at the next start, and a complete one is kept.
func TestUnfinishedSnapshotsAreRemoved(t *testing.T) {
	m := stoppedManagerWith(t, "a")
	m.open()
	m.run()
	m.wait("leader", m.IsLeader)
	if err := m.Node.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	m.shutdown()
	dir := filepath.Join(m.dir, "snapshots")
	err := errors.Join(os.MkdirAll(filepath.Join(dir, "9-9-9.tmp"), 0o700), os.MkdirAll(filepath.Join(dir, "8-8-8"), 0o700),
		os.WriteFile(filepath.Join(dir, "9-9-9.tmp", "meta.json"), []byte("{}"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	n, err := Open(m.config())
	if err != nil {
		t.Fatal(err)
	}
	n.Close()
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("remaining snapshots = %v, %v; want 1", left, err)
	}
}
