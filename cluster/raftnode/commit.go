package raftnode

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// idleReplication is the library's commit timeout: how often it repeats an empty AppendEntries to
// each follower, in addition to the heartbeats. It also retries a failed follower at this interval.
const idleReplication = 250 * time.Millisecond

// commitNotifier tells followers of a commit soon after the last entry. The library can do that
// only by repeating its message at a fixed interval, which would be most of an idle leader's work.
type commitNotifier struct {
	transport
	delay time.Duration
	// committed returns the commit index, and reports whether this node is still the leader of the
	// term.
	committed func(term uint64) (uint64, bool)

	mu      sync.Mutex
	pending map[raft.ServerID]*notice
}

// notice is an empty AppendEntries that follows the entries that a follower has accepted.
type notice struct {
	to raft.ServerAddress
	raft.AppendEntriesRequest
}

func (c *commitNotifier) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest,
	reply *raft.AppendEntriesResponse,
) error {
	if err := c.transport.AppendEntries(id, to, req, reply); err != nil {
		return err
	}
	if !reply.Success || len(req.Entries) == 0 {
		return nil
	}

	last := req.Entries[len(req.Entries)-1]
	next := &notice{to: to, AppendEntriesRequest: *req}
	next.Entries = nil
	next.PrevLogEntry, next.PrevLogTerm = last.Index, last.Term

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending[id] == nil {
		time.AfterFunc(c.delay, func() { c.notify(id) })
	}
	c.pending[id] = next
	return nil
}

// notify sends a follower's pending notice if more has been committed. It runs again until all the
// follower's entries are committed, or this node is no longer the leader.
func (c *commitNotifier) notify(id raft.ServerID) {
	c.mu.Lock()
	pending := c.pending[id]
	c.mu.Unlock()

	commit, isLeader := c.committed(pending.Term)
	// The follower's log is known to match this one only up to PrevLogEntry.
	commit = min(commit, pending.PrevLogEntry)
	if isLeader && commit > pending.LeaderCommitIndex {
		pending.LeaderCommitIndex = commit
		req := pending.AppendEntriesRequest
		// After a failure, the library's next message has the same effect.
		_ = c.transport.AppendEntries(id, pending.to, &req, &raft.AppendEntriesResponse{})
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	finished := !isLeader || commit == pending.PrevLogEntry
	if finished && c.pending[id] == pending {
		delete(c.pending, id)
		return
	}
	time.AfterFunc(c.delay, func() { c.notify(id) })
}

// committedIn returns the commit index, and reports whether this node is the leader of the term. The
// index is read first, so that it cannot be one that a later leader has announced.
func (n *Node) committedIn(term uint64) (uint64, bool) {
	r, err := n.running()
	if err != nil {
		return 0, false
	}
	commit := r.CommitIndex()
	return commit, r.State() == raft.Leader && r.CurrentTerm() == term
}
