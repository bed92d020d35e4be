package raftnode

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestOnlyVotersConfirmReads(t *testing.T) {
	servers := []raft.Server{{ID: "leader"}, {ID: "a"}, {ID: "b"}, {ID: "learner", Suffrage: raft.Nonvoter}}
	var a acks
	earlier, read := a.beginRead(), a.beginRead()
	a.record("a", earlier)
	a.record("learner", read)
	if a.confirm(read, "leader", servers) {
		t.Error("a non-voter and a reply to an earlier request confirmed the read")
	}
	a.record("b", read)
	a.record("b", earlier) // heartbeats and log entries use separate connections
	if !a.confirm(read, "leader", servers) {
		t.Error("the leader and one of two other voters did not confirm the read")
	}
}

// A reply that was already in flight when a read began says nothing about who leads now.
func TestDelayedRepliesDoNotConfirmLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 1)
		defer w.stop()
		w.bootstrap()
		leader := w.managers[0].leader()
		if err := leader.VerifyLeader(t.Context()); err != nil {
			t.Fatal(err)
		}
		cut := func(requests, replies bool) {
			for _, m := range w.managers {
				w.lan.set(raft.ServerID(leader.Self), raft.ServerID(m.id), requests)
				w.lan.set(raft.ServerID(m.id), raft.ServerID(leader.Self), replies)
			}
		}
		cut(false, true)
		time.Sleep(DefaultTiming.Lease / 2) // long enough for a heartbeat to each follower
		cut(true, false)
		if err := leader.VerifyLeader(t.Context()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("VerifyLeader without a quorum: got %v, want %v", err, ErrNotLeader)
		}
	})
}
