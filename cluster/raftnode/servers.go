package raftnode

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay"
)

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

// Transfer transfers leadership to another voter.
func (n *Node) Transfer(ctx context.Context) error {
	return n.reconfigure(ctx, "transfer leadership", (*raft.Raft).LeadershipTransfer)
}
