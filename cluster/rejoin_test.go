package cluster

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A manager is demoted and promoted again while it is down. Its log still lists it as a voter but
// the others' does not, so it must rejoin Raft like a new manager.
func TestManagerDemotedWhileDownRejoinsRaft(t *testing.T) {
	hosts := threeManagers(t)
	l := leader(t, hosts)
	off := hosts[0]
	if off == l {
		off = hosts[1]
	}
	off.stopRole()
	off.stopRole = nil
	for _, to := range []overlay.Role{overlay.Worker, overlay.Manager} {
		if err := l.do("PATCH", "/v1/nodes/"+off.name, overlay.NodeUpdate{Role: to}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if n := countVoters(l); n != 2 {
		t.Fatalf("%d managers have a vote, want 2", n)
	}
	off.openManager()
	off.runManager()
	eventually(t, "vote", func() bool { return countVoters(l) == 3 })
}
