package raftnode

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// acceptingTransport accepts every AppendEntries, and records those without entries.
type acceptingTransport struct {
	transport
	empty chan raft.AppendEntriesRequest
}

func (a acceptingTransport) AppendEntries(
	_ raft.ServerID, _ raft.ServerAddress, r *raft.AppendEntriesRequest, reply *raft.AppendEntriesResponse,
) error {
	if len(r.Entries) == 0 {
		a.empty <- *r
	}
	reply.Success = true
	return nil
}

// A follower is told of a commit once, only up to the entries that it has accepted, and only by the
// leader of their term.
func TestCommitNotice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var commit, term atomic.Uint64
		sent := make(chan raft.AppendEntriesRequest, 100)
		c := &commitNotifier{
			transport: acceptingTransport{empty: sent}, delay: DefaultTiming.Commit,
			committed: func(of uint64) (uint64, bool) { return commit.Load(), of == term.Load() },
			pending:   map[raft.ServerID]*notice{},
		}
		replicate := func(index uint64) {
			if err := c.AppendEntries("follower", "", &raft.AppendEntriesRequest{
				Term: 3, LeaderCommitIndex: index - 1, Entries: []*raft.Log{{Index: index, Term: 2}},
			}, &raft.AppendEntriesResponse{}); err != nil {
				t.Fatal(err)
			}
		}
		expect := func(want int, when string) {
			t.Helper()
			if time.Sleep(time.Second); len(sent) != want {
				t.Fatalf("%s: %d notices, want %d", when, len(sent), want)
			}
		}
		term.Store(3)
		commit.Store(4)
		replicate(5)
		expect(0, "before the commit")
		commit.Store(7)
		expect(1, "after the commit")
		if r := <-sent; r.Term != 3 || r.PrevLogEntry != 5 || r.PrevLogTerm != 2 || r.LeaderCommitIndex != 5 {
			t.Errorf("the notice is %+v", r)
		}
		term.Store(4)
		replicate(6)
		expect(0, "in a later term")
	})
}
