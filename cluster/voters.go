package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
)

const (
	announceEvery = 100 * time.Millisecond
	missedEvery   = time.Second // is looked whether a manager with a vote hears of a leader
	nearEnough    = 64          // log entries that a manager may lack when it gets its vote
)

// voters are the managers as servers of Raft: who leads, who has a vote, who gets and loses one.
type voters struct {
	*consensus
	raft *raftnode.Node
}

// Leader, LeaderChanged and Verify are api.Backend's.

func (vs *voters) Leader() (overlay.NodeID, bool)   { return vs.raft.Leader(), vs.raft.Leads() }
func (vs *voters) LeaderChanged() <-chan struct{}   { return vs.raft.LeaderChanged() }
func (vs *voters) Verify(ctx context.Context) error { return vs.raft.VerifyLeader(ctx) }

func (vs *voters) Beat() rpc.Beat {
	s := vs.raft.Stats()
	b := rpc.Beat{Leader: s.Leader, Commit: s.Commit, Age: s.Contact.Milliseconds()}
	if s.Contact < 0 {
		b.Age = -1
	}
	return b
}

// Voter says whether this manager has its vote.
func (vs *voters) Voter() bool { return vs.raft.Votes() }

// Forgot says that this manager has no log: it must not run before it is admitted.
func (vs *voters) Forgot() bool { return vs.raft.Forgot() }

// Admit waits, where this manager has no log, for the leader's word from when on it has no vote.
// What it acknowledged or voted before is forgotten: until it has caught up it must do neither.
// Of two managers the other has all that was ever acknowledged, and can't lead without this one.
func (vs *voters) Admit(ctx context.Context) error {
	warned := false
	for vs.raft.Forgot() && len(vs.Client.Managers()) > 2 {
		after, err := vs.Client.ManagerForgot(ctx)
		if overlay.KindOf(err) == overlay.NotFound {
			return nil // an older manager leads, which does not know of this
		}
		if err == nil {
			err = failpoint.At("return/learner")
		}
		if err == nil {
			return vs.raft.LearnAfter(after)
		}
		if !warned {
			warned = true
			vs.Log.Warn("this manager has no log, and waits for the others; trying on", "err", err)
		}
		select {
		case <-time.After(announceEvery):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// ManagerForgot takes the vote of the calling manager, whose log is gone, and says which entry did
// so, or a later one. It gets its vote again as a new manager does.
func (vs *voters) ManagerForgot(ctx context.Context) (rpc.Learner, error) {
	node := rpc.CallerOf(ctx).Node
	servers, err := vs.raft.Servers()
	if err != nil {
		return rpc.Learner{}, err
	}
	if slices.Contains(servers, raftnode.Server{ID: node, Voter: true}) {
		vs.Log.Warn("a manager has lost its log; it has no vote until it has caught up",
			"node", node)
		if err := vs.raft.Demote(ctx, node); err != nil {
			return rpc.Learner{}, err
		}
	}
	if err := vs.raft.VerifyLeader(ctx); err != nil {
		return rpc.Learner{}, err
	}
	_, after, err := vs.raft.Configured(ctx)
	return rpc.Learner{After: after}, err
}

// announce tells the leader that this manager is ready, whenever it has no vote. Its log may say
// that it has one still, where it was off while it was demoted: no leader speaks with it then.
func (vs *voters) announce(ctx context.Context) error {
	warned := false
	for {
		votes := vs.raft.Votes()
		_, err := vs.raft.Servers()
		if err == nil && (!votes || vs.raft.Leader() == "") {
			if err = failpoint.At("promote/ready"); err == nil {
				err = vs.Client.ManagerReady(ctx, rpc.Ready{Last: vs.raft.Stats().Last})
			}
			if err != nil && ctx.Err() == nil && !votes && !warned {
				warned = true
				vs.Log.Warn("the leader does not take this manager yet; trying on", "err", err)
			}
		}
		pause := announceEvery
		if votes {
			pause = missedEvery
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}
	}
}

// ManagerReady gives the calling manager, which runs Raft, the log, and its vote when it has nearly
// all of it.
func (vs *voters) ManagerReady(ctx context.Context, r rpc.Ready) error {
	node := rpc.CallerOf(ctx).Node
	row, ok := vs.state.View().Nodes[node]
	if !ok || row.Role != overlay.Manager {
		return overlay.Errorf(overlay.Denied, "node %s is no manager", node.Short())
	}
	servers, err := vs.raft.Servers()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(servers, func(s raftnode.Server) bool { return s.ID == node })
	switch {
	case i < 0:
		if err := failpoint.At("promote/learner"); err != nil {
			return err
		}
		vs.Log.Info("a manager is ready; it gets the log", "node", row.Name)
		return vs.raft.AddLearner(ctx, node, row.Control)
	case !servers[i].Voter && r.Last+nearEnough >= vs.raft.Stats().Commit:
		if err := failpoint.At("promote/voter"); err != nil {
			return err
		}
		vs.Log.Info("a manager has caught up; it gets a vote", "node", row.Name)
		return vs.raft.AddVoter(ctx, node, row.Control)
	}
	return nil
}

// dropDemoted takes servers out of the configuration whose rows are not those of managers: what
// a demotion that was interrupted left behind.
func (vs *voters) dropDemoted(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dutyTimeout)
	defer cancel()
	v := vs.state.View()
	servers, err := vs.raft.Servers()
	if err != nil || !v.Ready() {
		return err
	}
	for _, s := range servers {
		switch row, ok := v.Nodes[s.ID]; {
		case ok && row.Role == overlay.Manager:
		case s.ID == vs.Self:
			return vs.raft.Transfer(ctx) // the next leader takes this one out
		default:
			if err := vs.raft.Remove(ctx, s.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

// demote makes a worker of a manager: first its vote goes, then its role. A leader hands over
// before it is demoted, and the next one goes on with the request.
func (vs *voters) demote(ctx context.Context, row overlay.Node, verb string) error {
	if row.Role == overlay.Manager && len(vs.state.View().Managers()) == 1 {
		return overlay.Errorf(overlay.InUse,
			"node %s is the last manager; promote another with `heddle node promote`, or end the cluster with `heddle leave --force` on it",
			row.Name)
	}
	servers, err := vs.raft.Servers()
	if err != nil {
		return err
	}
	votes := slices.ContainsFunc(servers, func(s raftnode.Server) bool { return s.ID == row.ID })
	if votes && row.ID == vs.Self {
		if err := vs.raft.Transfer(ctx); err != nil {
			return err
		}
		return overlay.Errorf(overlay.Unavailable, "leadership was handed over: %w",
			raftnode.ErrNotLeader)
	}
	if row.Role == overlay.Manager { // before the vote goes, so that it is not asked for again
		if _, err := propose[state.NodeResult](ctx, vs.consensus, verb+" role", state.SetRole{
			Node: row.ID, Role: overlay.Worker,
		}); err != nil {
			return err
		}
	}
	if votes {
		return vs.raft.Remove(ctx, row.ID)
	}
	return nil
}

// votes says which servers are in the Raft configuration.
func (vs *voters) votes() map[overlay.NodeID]bool {
	out := map[overlay.NodeID]bool{}
	servers, _ := vs.raft.Servers()
	for _, s := range servers {
		out[s.ID] = s.Voter
	}
	return out
}
