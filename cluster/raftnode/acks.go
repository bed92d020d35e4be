package raftnode

import (
	"sync"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay"
)

// acks records which servers have acknowledged this leader since a read began.
//
// The library's VerifyLeader also counts replies to requests that were sent before the call, and
// replies from non-voters. Neither proves that no other leader was elected before the read.
type acks struct {
	mu     sync.Mutex
	reads  uint64                   // the number of reads that have begun
	latest map[raft.ServerID]uint64 // the value of reads when the newest acknowledged request was sent
}

// beginRead returns the number of a new read.
func (a *acks) beginRead() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.reads++
	return a.reads
}

// lastRead returns the number of the newest read.
func (a *acks) lastRead() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.reads
}

// record notes that a server acknowledged a request that was sent after the given read began.
func (a *acks) record(server raft.ServerID, read uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.latest == nil {
		a.latest = map[raft.ServerID]uint64{}
	}
	a.latest[server] = max(a.latest[server], read)
}

// confirm reports whether a majority of the voters, counting the leader, acknowledged a request
// that was sent after the read began.
func (a *acks) confirm(read uint64, leader raft.ServerID, servers []raft.Server) bool {
	_, hasQuorum := a.silent(read, leader, servers)
	return hasQuorum
}

// silent returns the voters that have acknowledged no request since the read began, and whether the
// others are a majority.
func (a *acks) silent(read uint64, leader raft.ServerID, servers []raft.Server) (ids []overlay.NodeID, hasQuorum bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	voters := 0
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if s.ID != leader && a.latest[s.ID] < read {
			ids = append(ids, overlay.NodeID(s.ID))
		}
	}
	return ids, voters-len(ids) > voters/2
}

// ackingTransport records the followers' replies in acks.
type ackingTransport struct {
	transport
	acks *acks
}

func (t ackingTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest,
	reply *raft.AppendEntriesResponse,
) error {
	read := t.acks.lastRead()
	err := t.transport.AppendEntries(id, to, req, reply)
	if err == nil && reply.Term <= req.Term {
		t.acks.record(id, read)
	}
	return err
}
