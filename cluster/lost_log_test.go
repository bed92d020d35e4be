package cluster

import (
	"os"
	"testing"
)

// A manager that has lost its log is a non-voter until it has caught up.
func TestManagerWithLostLogIsNonVoter(t *testing.T) {
	hosts := three(t)
	if err := hosts[1].do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Fatal(err)
	}
	l := leader(t, hosts)
	f := hosts[0]
	if f == l {
		f = hosts[1]
	}
	f.quit()
	f.quit = nil
	if err := os.RemoveAll(f.dir); err != nil {
		t.Fatal(err)
	}
	f.openManager()
	if !f.manager.Forgot() {
		t.Fatal("Forgot() = false after the log was deleted")
	}
	if err := f.manager.Admit(ctx(t)); err != nil {
		t.Fatal(err)
	}
	if n := countVoters(l); n != 2 {
		t.Errorf("%d managers have a vote, want 2", n)
	}
	f.runManager()
	eventually(t, "vote again", f.manager.Voter)
	if n := countVoters(l); n != 3 {
		t.Errorf("%d managers have a vote, want 3", n)
	}
	if facts := f.manager.FactsFor(f.id.Node); facts == nil || len(facts.Nodes) != 3 {
		t.Errorf("became a voter without the cluster state: %+v", facts)
	}
}
