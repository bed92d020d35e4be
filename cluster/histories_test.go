package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"testing"

	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// divergingMachine is a faulty state machine that changes a network's name.
type divergingMachine struct{ stateMachine }

func (w divergingMachine) Apply(index uint64, entry []byte) (any, error) {
	return w.stateMachine.Apply(index, bytes.ReplaceAll(entry, []byte(`"blue"`), []byte(`"blur"`)))
}

// One of three managers diverges despite the same log. It is detected and halts, even across
// restarts, until it has replicated the others' state.
func TestDivergedManagerHalts(t *testing.T) {
	hosts := threeManagers(t)
	f := hosts[0]
	if f == leader(t, hosts) {
		f = hosts[1]
	}
	f.stopRole()
	f.stopRole = nil
	var err error
	if f.manager, err = open(f.config(), func(s *state.State) raftnode.State { return divergingMachine{stateMachine{s}} }); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	f.runRole(func(ctx context.Context) { ended <- f.manager.Run(ctx) })
	if err := hosts[2].do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the network under another name", func() bool {
		_, ok := f.manager.state.NetworkNamed("blur")
		return ok
	})
	for _, h := range hosts {
		if err := h.manager.checkDivergence(ctx(t)); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-ended; !errors.Is(err, raftnode.ErrDiverged) {
		t.Fatalf("Run returned %v, want a divergence error", err)
	}
	if err := hosts[2].do("POST", "/v1/networks", spec("red"), nil); err != nil {
		t.Errorf("the other managers stopped serving: %v", err)
	}
	if _, err := Open(f.config()); !errors.Is(err, raftnode.ErrDiverged) {
		t.Errorf("Open after a restart returned %v, want a divergence error", err)
	}
	if err := raftnode.ResetHalted(f.dir); err != nil {
		t.Fatal(err)
	}
	f.openManager()
	if err := f.manager.Admit(ctx(t)); err != nil {
		t.Fatal(err)
	}
	f.runManager()
	eventually(t, "the others' state", func() bool {
		_, ok := f.manager.state.NetworkNamed("blue")
		return ok && f.manager.IsVoter()
	})
}

// A node is ahead of the managers. A sole manager must recover its state; with several managers,
// the node is reported until they catch up.
func TestNodeAheadOfManagers(t *testing.T) {
	a, _ := newCluster(t)
	at := a.manager.History(math.MaxUint64)
	if err := a.manager.CheckHistory(ctx(t), "w", at); err != nil || a.manager.WasRolledBack() {
		t.Errorf("a node at the same revision: %v", err)
	}
	if err := a.manager.CheckHistory(ctx(t), "w", rpc.History{Entry: at.Entry, Digest: "other"}); err == nil || !a.manager.WasRolledBack() {
		t.Error("a node with a different history was accepted")
	}
	a.manager.rolledBack.Store(false)
	later := a.manager.raft.Stats().Last + 9
	if err := a.manager.CheckHistory(ctx(t), "w", rpc.History{Entry: later}); err == nil || !a.manager.WasRolledBack() {
		t.Error("a node that is ahead was accepted")
	}
	a.manager.rolledBack.Store(false)
	var tok overlay.TokenReply
	if err := a.do("POST", "/v1/tokens", overlay.TokenRequest{Role: overlay.Manager}, &tok); err != nil {
		t.Fatal(err)
	}
	join(t, a, "n2", tok.Token)
	later = a.manager.raft.Stats().Last + 3
	if err := a.manager.CheckHistory(ctx(t), "w", rpc.History{Entry: later}); err != nil || a.manager.WasRolledBack() {
		t.Errorf("one of two managers: %v", err)
	}
	if ahead := a.manager.Ahead(); len(ahead) != 1 || ahead[0] != "w" {
		t.Errorf("Ahead() = %v, want [w]", ahead)
	}
	for i := range 5 {
		if err := a.do("POST", "/v1/networks", spec(fmt.Sprint("net", i)), nil); err != nil {
			t.Fatal(err)
		}
	}
	if ahead := a.manager.Ahead(); len(ahead) > 0 {
		t.Errorf("Ahead() = %v, want none", ahead)
	}
}

func TestOutvoted(t *testing.T) {
	digestsOf := func(digests ...string) map[overlay.NodeID]rpc.History {
		all := map[overlay.NodeID]rpc.History{}
		for i, d := range digests {
			all[overlay.NodeID(rune('a'+i))] = rpc.History{Entry: 7, Digest: d}
		}
		return all
	}
	for _, tc := range []struct {
		name    string
		digests map[overlay.NodeID]rpc.History
		leader  overlay.NodeID
		all     int
		want    bool
	}{
		{"all agree", digestsOf("x", "x"), "a", 3, false},
		{"the two others agree", digestsOf("y", "y"), "me", 3, true},
		{"one of the others is wrong", digestsOf("x", "y"), "b", 3, false},
		{"one is unreachable", digestsOf("y"), "a", 3, false},
		{"all differ", digestsOf("y", "z"), "a", 3, false},
		{"two against two", digestsOf("x", "y", "y"), "b", 4, false},
		{"two managers, the other leads", digestsOf("y"), "a", 2, true},
		{"two managers, this one leads", digestsOf("y"), "me", 2, false},
		{"older builds have no digest", digestsOf("", ""), "a", 3, false},
		{"a lagging manager is ignored", map[overlay.NodeID]rpc.History{"a": {Entry: 5, Digest: "y"}}, "a", 2, false},
	} {
		if got := outvoted(rpc.History{Entry: 7, Digest: "x"}, tc.digests, tc.leader, tc.all); got != tc.want {
			t.Errorf("%s: outvoted = %v, want %v", tc.name, got, tc.want)
		}
	}
}
