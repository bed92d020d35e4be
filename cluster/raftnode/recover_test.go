package raftnode

import (
	"errors"
	"slices"
	"testing"
)

// After losing two of three managers, the third recovers with all entries, continues at a higher
// index, survives a restart and accepts new managers.
func TestRecover(t *testing.T) {
	g := newGroup(t, 3)
	g.startAll()
	for _, s := range []string{"a", "b", "c"} {
		g.propose(s)
	}
	last := g.members[2]
	last.wait("all entries", func() bool { return len(last.state.all()) == 3 })
	for _, m := range g.members {
		m.shutdown()
	}
	last.open()
	last.run() // without a quorum, it cannot tell which entries are committed
	var read commandLog
	if err := last.Replay(&read); err != nil || !slices.Equal(read.all(), []string{"a", "b", "c"}) {
		t.Errorf("Replay = %v, %v", read.all(), err)
	}
	last.shutdown()
	last.open()
	failed := errors.New("no")
	if err := last.Recover(last.port.Addr(), func() (uint64, error) { return 0, failed }); !errors.Is(err, failed) {
		t.Fatalf("failed recovery returned %v", err)
	}
	if err := last.Close(); err != nil {
		t.Fatal(err)
	}
	last.open()
	const next = 1 << 32
	if err := last.Recover(last.port.Addr(), func() (uint64, error) {
		if got := last.state.all(); !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("state at recovery = %v", got)
		}
		_, _ = last.state.Apply(0, []byte("alone"))
		return next, nil
	}); err != nil {
		t.Fatal(err)
	}
	last.run()
	for _, s := range []string{"d", "e"} {
		last.wait("leader", last.IsLeader)
		if _, err := last.Propose(g.ctx(), []byte(s)); err != nil {
			t.Fatal(err)
		}
		if at := last.Stats().Commit; at <= next {
			t.Errorf("commit index after recovery = %d", at)
		}
		last.shutdown()
		last.open()
		last.run()
	}
	last.wait("leader", last.IsLeader)
	fresh := []*member{g.add(), g.add()}
	for _, m := range fresh {
		m.open()
		m.run()
		if err := last.AddVoter(g.ctx(), m.Self, m.port.Addr()); err != nil {
			t.Fatal(err)
		}
	}
	for _, m := range fresh {
		m.wait("all entries", func() bool { return slices.Equal(m.state.all(), []string{"a", "b", "c", "alone", "d", "e"}) })
	}
}
