package raftnode

import "testing"

// In an idle cluster, a manager that is down has as many entries as any other.
func TestTransferAvoidsStoppedManager(t *testing.T) {
	g := newGroup(t, 3)
	g.startAll()
	g.propose("a")
	g.expectCommands([]string{"a"})
	leader, stopped, running := g.members[0], g.members[1], g.members[2]
	stopped.shutdown()

	if err := leader.Transfer(g.ctx()); err != nil {
		t.Fatal(err)
	}
	running.wait("leadership", running.IsLeader)
}
