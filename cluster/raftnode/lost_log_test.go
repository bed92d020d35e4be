package raftnode

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay/disk"
	"github.com/heddle-net/heddle/overlay/disk/disktest"
)

// stoppedManagerWith returns a stopped single manager that has committed the commands.
func stoppedManagerWith(t *testing.T, commands ...string) *member {
	t.Helper()
	g := newGroup(t, 1)
	g.startAll()
	for _, c := range commands {
		g.propose(c)
	}
	m := g.members[0]
	m.shutdown()
	n, err := Open(m.config()) // records the log's owner
	if err != nil {
		t.Fatal(err)
	}
	n.Close()
	return m
}

// Any corruption of the log is detected before it causes a panic or is acted on.
func TestLogCorruptionIsDetected(t *testing.T) {
	m, other := stoppedManagerWith(t, "first"), stoppedManagerWith(t, strings.Split(strings.Repeat("x", 20), "")...)
	path := filepath.Join(m.dir, logFile)
	old := disktest.Read(t, path)
	m.open()
	m.run()
	m.wait("leader", m.IsLeader)
	m.c.propose("second")
	m.c.propose("the last command")
	m.shutdown()
	now, mark := disktest.Read(t, path), disktest.Read(t, txFilePath(m.dir))
	cases := append(disktest.Damages, disktest.Damage{
		Name: "one byte flipped",
		Do:   func(now, _, _ []byte) []byte { return disktest.Flipped(t, now, []byte("the last command")) },
	})
	for _, d := range cases {
		damaged := d.Do(now, old, disktest.Read(t, filepath.Join(other.dir, logFile)))
		disktest.Write(t, path, damaged)
		disktest.Write(t, txFilePath(m.dir), mark)
		n, err := Open(m.config())
		if err == nil {
			if !bytes.Contains(damaged, []byte("the last command")) {
				t.Errorf("%s: opened a log that lacks its last command", d.Name)
			}
			n.Close()
		} else if !errors.Is(err, ErrLost) {
			t.Errorf("%s: %v", d.Name, err)
		}
		t.Logf("%s: %v", d.Name, err)
	}
	disktest.Write(t, path, old)
	disktest.Write(t, txFilePath(m.dir), mark)
	if err := AcceptRollback(m.dir); err != nil {
		t.Fatal(err)
	}
	if n, err := Open(m.config()); err != nil {
		t.Errorf("failed to open an accepted rolled-back log: %v", err)
	} else {
		n.Close()
	}
	disktest.Write(t, path, now)
	disktest.Write(t, txFilePath(m.dir), mark)
	n, err := Open(m.config())
	if err != nil {
		t.Fatalf("failed to open the intact log: %v", err)
	}
	n.Close()
}

// A corrupt snapshot makes Open fail with ErrLost.
func TestCorruptSnapshotIsDetected(t *testing.T) {
	m := stoppedManagerWith(t, "a", "b")
	m.open()
	m.run()
	m.wait("leader", m.IsLeader)
	if err := m.Node.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	m.shutdown()
	found, err := filepath.Glob(filepath.Join(m.dir, "snapshots", "*", "state.bin"))
	if err != nil || len(found) != 1 {
		t.Fatal(found, err)
	}
	disktest.Write(t, found[0], []byte("torn"))
	if n, err := Open(m.config()); !errors.Is(err, ErrLost) {
		t.Errorf("a torn snapshot: %v", err)
		n.Close()
	}
}

// One of the two managers that stored a write loses its log. It must not help elect the third,
// which lacks the write. It regains its vote only after catching up.
func TestManagerWithLostLogCannotVote(t *testing.T) {
	g := newGroup(t, 3)
	g.startAll()
	g.propose("a")
	g.expectCommands([]string{"a"})
	l := g.leader()
	var rest []*member
	for _, m := range g.members {
		if m != l {
			rest = append(rest, m)
		}
	}
	wiped, late := rest[0], rest[1]
	late.shutdown()
	g.propose("b")
	g.expectCommands([]string{"a", "b"})
	wiped.shutdown()
	if _, err := disk.Quarantine(wiped.dir, time.Now()); err != nil {
		t.Fatal(err)
	}
	n, err := Open(wiped.config())
	if err != nil {
		t.Fatal(err)
	}
	if wiped.Node = n; !n.HasNoLog() {
		t.Fatal("HasNoLog() = false for a manager without a log")
	}
	late.open()
	late.run()
	// Until it reaches the restarted manager, the leader has no quorum and may step down.
	l.wait("a quorum", func() bool { return l.VerifyLeader(g.ctx()) == nil })
	if err := l.Demote(g.ctx(), n.Self); err != nil {
		t.Fatal(err)
	}
	_, after, err := l.Configured(g.ctx())
	if err != nil || after == 0 {
		t.Fatal(after, err)
	}
	if err := n.LearnAfter(after); err != nil {
		t.Fatal(err)
	}
	wiped.run()
	g.expectCommands([]string{"a", "b"})
	if n.IsVoter() {
		t.Error("the manager votes before it was made a voter again")
	}
	if err := l.AddVoter(g.ctx(), n.Self, wiped.port.Addr()); err != nil {
		t.Fatal(err)
	}
	wiped.wait("vote", n.IsVoter)
	l.shutdown() // the other two keep a quorum
	g.propose("c")
	g.expectCommands([]string{"a", "b", "c"})
}

// A manager that is catching up after losing its log rejects all election RPCs.
func TestLearnerRefusesVotes(t *testing.T) {
	n := &Node{}
	n.voteAfter.Store(7)
	in, stopCtx := make(chan raft.RPC), make(chan struct{})
	defer close(stopCtx)
	out := n.filterVotes(in, stopCtx)
	for _, ask := range []any{&raft.RequestVoteRequest{}, &raft.RequestPreVoteRequest{}, &raft.TimeoutNowRequest{}} {
		answer := make(chan raft.RPCResponse, 1)
		in <- raft.RPC{Command: ask, RespChan: answer}
		var r raft.RPCResponse
		select {
		case r = <-answer:
		case <-out:
			t.Fatalf("%T reached Raft", ask)
		}
		switch a := r.Response.(type) {
		case *raft.RequestVoteResponse:
			if a.Granted {
				t.Error("vote was granted")
			}
		case *raft.RequestPreVoteResponse:
			if a.Granted {
				t.Error("pre-vote was granted")
			}
		default:
			if r.Error == nil {
				t.Errorf("%T: %+v", ask, r)
			}
		}
	}
	in <- raft.RPC{Command: &raft.AppendEntriesRequest{}}
	<-out
	n.voteAfter.Store(0)
	in <- raft.RPC{Command: &raft.RequestVoteRequest{}}
	<-out
}

// A manager whose disk was full restarts on the same log, in the same process.
func TestRestartAfterFullDisk(t *testing.T) {
	g := newGroup(t, 1)
	g.startAll()
	g.propose("a")
	m := g.members[0]
	full := errors.New("no space left on device")
	m.full.Store(&full)
	ctx, cancel := context.WithTimeout(g.ctx(), 5*time.Second)
	defer cancel()
	if _, err := m.Propose(ctx, []byte("lost")); err == nil {
		t.Fatal("a write to a full disk succeeded")
	}
	err := <-m.ended
	m.stop = nil
	if !errors.Is(err, full) {
		t.Errorf("Run: %v", err)
	}
	m.full.Store(nil)
	m.wait("free log", func() bool {
		n, err := Open(m.config())
		m.Node = n
		return err == nil
	})
	m.run()
	g.propose("b")
	if all := m.state.all(); all[0] != "a" || all[len(all)-1] != "b" {
		t.Errorf("applied commands = %q", all)
	}
}

// A log from an older version has no checksums and still opens.
func TestLogWithoutChecksumsOpens(t *testing.T) {
	m := stoppedManagerWith(t)
	s, err := openStore(m.dir)
	if err != nil {
		t.Fatal(err)
	}
	last, _ := s.LastIndex()
	l := raft.Log{Index: last + 1, Term: 9, Type: raft.LogNoop, Data: bytes.Repeat([]byte("x"), 10)}
	if err := errors.Join(s.StoreLog(&l), s.Close(), os.Remove(txFilePath(m.dir))); err != nil {
		t.Fatal(err)
	}
	n, err := Open(m.config())
	if err != nil {
		t.Fatal(err)
	}
	n.Close()
}
