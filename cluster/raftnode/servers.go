package raftnode

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay"
)

// responseTimeout is how long MissingFromQuorum waits. It covers two round trips to a distant manager,
// and ends before the request that asks for it.
const responseTimeout = 2 * time.Second

// Server is a member of the Raft configuration.
type Server struct {
	ID    overlay.NodeID
	Voter bool
}

// Servers returns the latest Raft configuration.
func (n *Node) Servers() (servers []Server, err error) {
	r, err := n.running()
	if err != nil {
		return nil, err
	}

	future := r.GetConfiguration()
	if err := future.Error(); err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "failed to read Raft configuration: %w", err)
	}

	for _, s := range future.Configuration().Servers {
		servers = append(servers, Server{ID: overlay.NodeID(s.ID), Voter: s.Suffrage == raft.Voter})
	}
	return servers, nil
}

// Configured returns a configuration that is current at least up to the returned entry. The library
// does not expose the configuration's own index.
func (n *Node) Configured(ctx context.Context) (servers []Server, entry uint64, err error) {
	r, err := n.running()
	if err != nil {
		return nil, 0, err
	}

	entry = r.LastIndex()
	// The library handles this request between two messages from the leader, even on a follower. By
	// then, the message that delivered the entry has also updated the configuration.
	_ = n.await(ctx, r, r.VerifyLeader())
	if ctx.Err() != nil {
		return nil, 0, context.Cause(ctx)
	}

	servers, err = n.Servers()
	return servers, entry, err
}

// IsVoter reports whether this manager is a voter.
func (n *Node) IsVoter() bool {
	servers, err := n.Servers()
	if err != nil || n.voteAfter.Load() > 0 {
		return false
	}
	return slices.Contains(servers, Server{ID: n.Self, Voter: true})
}

// reconfigure changes the configuration and waits for the commit.
func (n *Node) reconfigure(ctx context.Context, action string, start func(*raft.Raft) raft.Future) error {
	r, err := n.running()
	if err != nil {
		return err
	}
	if err := n.await(ctx, r, start(r.Raft)); err != nil {
		return fmt.Errorf("failed to %s: %w", action, proposeError(err))
	}
	return nil
}

// AddLearner adds a manager as a non-voter. It must be called on the leader.
func (n *Node) AddLearner(ctx context.Context, id overlay.NodeID, control netip.AddrPort) error {
	return n.reconfigure(ctx, "add manager "+id.Short()+" to Raft", func(r *raft.Raft) raft.Future {
		return r.AddNonvoter(raft.ServerID(id), serverAddress(id, control.String()), 0, enqueueTimeout)
	})
}

// AddVoter makes a manager a voter. It must be called on the leader.
func (n *Node) AddVoter(ctx context.Context, id overlay.NodeID, control netip.AddrPort) error {
	return n.reconfigure(ctx, "make manager "+id.Short()+" a voter", func(r *raft.Raft) raft.Future {
		return r.AddVoter(raft.ServerID(id), serverAddress(id, control.String()), 0, enqueueTimeout)
	})
}

// Demote makes a manager a non-voter. It must be called on the leader.
func (n *Node) Demote(ctx context.Context, id overlay.NodeID) error {
	return n.reconfigure(ctx, "revoke the vote of manager "+id.Short(), func(r *raft.Raft) raft.Future {
		return r.DemoteVoter(raft.ServerID(id), 0, enqueueTimeout)
	})
}

// Remove removes a manager from the configuration. It must be called on the leader, which cannot
// remove itself; see Transfer.
func (n *Node) Remove(ctx context.Context, id overlay.NodeID) error {
	return n.reconfigure(ctx, "remove manager "+id.Short()+" from Raft", func(r *raft.Raft) raft.Future {
		return r.RemoveServer(raft.ServerID(id), 0, enqueueTimeout)
	})
}

// MissingFromQuorum returns the voters that do not respond now, if the others would have no quorum
// after the removal of one manager. It must be called on the leader.
func (n *Node) MissingFromQuorum(ctx context.Context, removed overlay.NodeID) ([]overlay.NodeID, error) {
	r, err := n.running()
	if err != nil {
		return nil, err
	}

	timeout := time.After(responseTimeout)
	read := n.acks.beginRead()
	for {
		if err := n.VerifyLeader(ctx); err != nil { // sends a heartbeat to every server
			return nil, err
		}
		servers := slices.Clone(r.GetConfiguration().Configuration().Servers) // a joining manager may be a voter by now
		remaining := slices.DeleteFunc(servers, func(s raft.Server) bool { return s.ID == raft.ServerID(removed) })
		silent, hasQuorum := n.acks.silent(read, raft.ServerID(n.Self), remaining)
		if hasQuorum || len(silent) == 0 {
			return nil, nil
		}

		select {
		case <-time.After(n.Timing.Commit):
		case <-timeout:
			return silent, nil
		}
	}
}

// Transfer transfers leadership to another voter.
func (n *Node) Transfer(ctx context.Context) error {
	// The library chooses the voter with the most entries. A new entry rules out those that are down.
	barrier := func(r *raft.Raft) raft.Future { return r.Barrier(enqueueTimeout) }
	if err := n.reconfigure(ctx, "transfer leadership", barrier); err != nil {
		return err
	}
	return n.reconfigure(ctx, "transfer leadership", (*raft.Raft).LeadershipTransfer)
}
