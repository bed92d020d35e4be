package cluster

import (
	"os"
	"testing"
)

// A manager that has lost its log is a non-voter until it has caught up.
func TestManagerWithLostLogIsNonVoter(t *testing.T) {
	hosts := threeManagers(t)
	if err := hosts[1].do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Fatal(err)
	}
	l := leader(t, hosts)
	f := hosts[0]
	if f == l {
		f = hosts[1]
	}
	f.stopRole()
	f.stopRole = nil
	if err := os.RemoveAll(f.dir); err != nil {
		t.Fatal(err)
	}
	f.openManager()
	if !f.manager.HasNoLog() {
		t.Fatal("HasNoLog() = false after the log was deleted")
	}
	if err := f.manager.Admit(ctx(t)); err != nil {
		t.Fatal(err)
	}
	if n := countVoters(l); n != 2 {
		t.Errorf("%d managers have a vote, want 2", n)
	}
	committed := l.manager.raft.Stats().Commit

	f.runManager()
	eventually(t, "vote again", f.manager.IsVoter)
	if n := countVoters(l); n != 3 {
		t.Errorf("%d managers have a vote, want 3", n)
	}
	if last := f.manager.raft.Stats().Last; last < committed {
		t.Errorf("became a voter with %d log entries, want at least the %d committed ones", last, committed)
	}

	// A vote depends on the log alone. Raft applies the entries afterwards.
	eventually(t, "the cluster state", func() bool {
		clusterState := f.manager.StateFor(f.id.Node)
		return clusterState != nil && len(clusterState.Nodes) == 3
	})
}
