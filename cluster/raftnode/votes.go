package raftnode

import (
	"errors"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay"
)

var errNonVoter = errors.New("this manager has lost its Raft log and is a non-voter until it catches up")

// filteredTransport delivers the RPCs that filterVotes passes on.
type filteredTransport struct {
	transport
	incoming <-chan raft.RPC
}

func (t filteredTransport) Consumer() <-chan raft.RPC { return t.incoming }

// filterVotes passes on incoming RPCs until done is closed. It rejects election RPCs while this
// manager may not vote, and otherwise makes the library consider every candidate.
func (n *Node) filterVotes(in <-chan raft.RPC, done <-chan struct{}) <-chan raft.RPC {
	out := make(chan raft.RPC)
	go func() {
		for {
			var rpc raft.RPC
			select {
			case rpc = <-in:
			case <-done:
				return
			}

			if n.voteAfter.Load() > 0 && rejectElection(rpc) {
				continue
			}
			rpc.Command = n.admitCandidate(rpc.Command)

			select {
			case out <- rpc:
			case <-done:
				return
			}
		}
	}()
	return out
}

// rejectElection rejects a vote, pre-vote or timeout-now request, and reports whether rpc was one.
func rejectElection(rpc raft.RPC) bool {
	switch req := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		rpc.Respond(&raft.RequestVoteResponse{RPCHeader: req.RPCHeader, Term: req.Term}, nil)
	case *raft.RequestPreVoteRequest:
		rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: req.RPCHeader, Term: req.Term}, nil)
	case *raft.TimeoutNowRequest:
		rpc.Respond(&raft.TimeoutNowResponse{RPCHeader: req.RPCHeader}, errNonVoter)
	default:
		return false
	}
	return true
}

// admitCandidate returns a vote or pre-vote request with the ID of a known voter, and any other
// command unchanged. The library rejects other IDs, so a manager that missed a promotion would never
// vote for the promoted one. It uses the ID for nothing else: votes are recorded by address. See
// decision 100.
func (n *Node) admitCandidate(command any) any {
	switch req := command.(type) {
	case *raft.RequestVoteRequest:
		admitted := *req
		admitted.ID = n.asVoter(req.ID)
		return &admitted
	case *raft.RequestPreVoteRequest:
		admitted := *req
		admitted.ID = n.asVoter(req.ID)
		return &admitted
	}
	return command
}

// asVoter returns id if this manager knows it as a voter, and otherwise the ID of any voter.
func (n *Node) asVoter(id []byte) []byte {
	servers, _ := n.Servers() // none while Raft restarts; the candidate asks again
	i := slices.IndexFunc(servers, func(s Server) bool { return s.Voter })
	if i < 0 || slices.Contains(servers, Server{ID: overlay.NodeID(id), Voter: true}) {
		return id
	}
	return []byte(servers[i].ID)
}
