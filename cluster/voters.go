package cluster

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	announceInterval    = 100 * time.Millisecond
	leaderCheckInterval = time.Second // how often a voter checks that it has a leader
	maxVoterLag         = 64          // log entries that a manager may lack when it becomes a voter
)

// voters manages the Raft configuration: the leader, voters and non-voters.
type voters struct {
	*consensus
	raft     *raftnode.Node
	demoting sync.Mutex // each of two demotions may keep the quorum, although both do not
}

// Leader, LeaderChanged and Verify implement rpc.Backend.

func (vs *voters) Leader() (overlay.NodeID, bool)   { return vs.raft.Leader(), vs.raft.IsLeader() }
func (vs *voters) LeaderChanged() <-chan struct{}   { return vs.raft.LeaderChanged() }
func (vs *voters) Verify(ctx context.Context) error { return vs.raft.VerifyLeader(ctx) }

// Heartbeat returns this manager's view of the leader, and the time since their last contact.
func (vs *voters) Heartbeat() rpc.Heartbeat {
	stats := vs.raft.Stats()
	heartbeat := rpc.Heartbeat{Leader: stats.Leader, Commit: stats.Commit, Age: stats.Contact.Milliseconds()}
	if stats.Contact < 0 {
		heartbeat.Age = -1
	}
	return heartbeat
}

// AwaitLeadership waits until this manager is the leader and ready to serve.
func (vs *voters) AwaitLeadership(ctx context.Context) error {
	for {
		changed := vs.raft.LeaderChanged()
		if vs.raft.IsLeader() {
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return overlay.Errorf(overlay.Unavailable, "this manager is not the leader yet: %w", context.Cause(ctx))
		}
	}
}

// followElectionTimeout passes the cluster's election timeout to Raft until ctx is done.
func (vs *voters) followElectionTimeout(ctx context.Context) error {
	var pace wake.Pace
	for {
		pace.Wait(ctx)
		v := vs.state.View()
		if err := vs.raft.SetElectionTimeout(v.Params.ElectionTimeout, v.Revision); err != nil {
			vs.Log.Warn("after a restart, this manager will use the previous election timeout until there is a leader", "err", err)
		}

		select {
		case <-vs.state.Changed(v.Revision):
		case <-ctx.Done():
			return nil
		}
	}
}

// IsVoter reports whether this manager is a Raft voter.
func (vs *voters) IsVoter() bool { return vs.raft.IsVoter() }

// HasNoLog reports whether this manager has no log. If so, call Admit before Run.
func (vs *voters) HasNoLog() bool { return vs.raft.HasNoLog() }

// Admit waits, if this manager has no log, until the leader has made it a non-voter. It has lost
// its earlier votes and acknowledgements, so it must not give new ones until it has caught up.
//
// With two managers there is no wait: the other one has every acknowledged entry and cannot lead
// without this one.
func (vs *voters) Admit(ctx context.Context) error {
	warned := false
	for vs.raft.HasNoLog() && len(vs.Client.Managers()) > 2 {
		after, err := vs.Client.ManagerLostLog(ctx)
		if overlay.KindOf(err) == overlay.NotFound {
			return nil // the leader's version lacks this request
		}
		if err == nil {
			err = failpoint.At("return/learner")
		}
		if err == nil {
			return vs.raft.LearnAfter(after)
		}

		lasting.WarnIf(!warned, vs.Log, announceInterval, "this manager has no Raft log and is waiting for the leader; retrying", "err", err)
		warned = true
		select {
		case <-time.After(announceInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// ManagerLostLog makes the calling manager, which has lost its log, a non-voter. It returns the
// index of that change or a later one. The manager regains its vote as a new one would.
func (vs *voters) ManagerLostLog(ctx context.Context) (rpc.Learner, error) {
	node := rpc.CallerOf(ctx).Node
	servers, err := vs.raft.Servers()
	if err != nil {
		return rpc.Learner{}, err
	}

	if slices.Contains(servers, raftnode.Server{ID: node, Voter: true}) {
		vs.Log.Warn("a manager has lost its Raft log; it is a non-voter until it catches up", "node", node)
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

// announceReady tells the leader that this manager is ready, whenever it is a non-voter or has no
// leader. A manager that was demoted while it was down still appears as a voter in its own log, but
// no leader contacts it.
func (vs *voters) announceReady(ctx context.Context) error {
	warned := false
	for {
		isVoter := vs.raft.IsVoter()
		if vs.needsAnnouncement(isVoter) {
			err := vs.sendReady(ctx)
			if err != nil && ctx.Err() == nil && !isVoter {
				lasting.WarnIf(!warned, vs.Log, announceInterval, "the leader has not accepted this manager yet; retrying", "err", err)
				warned = true
			}
		}

		pause := announceInterval
		if isVoter {
			pause = leaderCheckInterval
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}
	}
}

func (vs *voters) needsAnnouncement(isVoter bool) bool {
	if _, err := vs.raft.Servers(); err != nil {
		return false // Raft is not running
	}
	return !isVoter || vs.raft.Leader() == ""
}

func (vs *voters) sendReady(ctx context.Context) error {
	if err := failpoint.At("promote/ready"); err != nil {
		return err
	}
	return vs.Client.ManagerReady(ctx, rpc.Ready{Last: vs.raft.Stats().Last})
}

// ManagerReady adds the calling manager as a non-voter, and makes it a voter once it has nearly
// caught up.
func (vs *voters) ManagerReady(ctx context.Context, r rpc.Ready) error {
	node := rpc.CallerOf(ctx).Node
	row, ok := vs.state.View().Nodes[node]
	if !ok || row.Role != overlay.Manager {
		return overlay.Errorf(overlay.Denied, "node %s is not a manager", node.Short())
	}

	servers, err := vs.raft.Servers()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(servers, func(s raftnode.Server) bool { return s.ID == node })
	if i < 0 {
		if err := failpoint.At("promote/learner"); err != nil {
			return err
		}
		vs.Log.Info("adding a manager to Raft as a non-voter", "node", row.Name)
		return vs.raft.AddLearner(ctx, node, row.Control)
	}

	if servers[i].Voter {
		return nil
	}
	if r.Last+maxVoterLag < vs.raft.Stats().Commit {
		return nil // it has not caught up yet
	}

	if err := failpoint.At("promote/voter"); err != nil {
		return err
	}
	vs.Log.Info("a manager has caught up; making it a voter", "node", row.Name)
	return vs.raft.AddVoter(ctx, node, row.Control)
}

// dropDemoted removes Raft servers that are no longer managers, which an interrupted demotion
// leaves behind.
func (vs *voters) dropDemoted(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, leaderTaskTimeout)
	defer cancel()

	v := vs.state.View()
	servers, err := vs.raft.Servers()
	if err != nil || !v.Ready() {
		return err
	}

	for _, server := range servers {
		if v.Nodes[server.ID].Role == overlay.Manager {
			continue
		}
		if server.ID == vs.Self {
			return vs.raft.Transfer(ctx) // the next leader removes this server
		}
		if err := vs.raft.Remove(ctx, server.ID); err != nil {
			return err
		}
	}
	return nil
}

// demote makes a manager a worker and removes it from Raft. A leader first transfers leadership,
// and the next leader completes the request. step names the caller's step of the request.
func (vs *voters) demote(ctx context.Context, row overlay.Node, step string) error {
	vs.demoting.Lock()
	defer vs.demoting.Unlock()

	if row.Role == overlay.Manager && len(vs.state.View().Managers()) == 1 {
		return overlay.Errorf(overlay.InUse,
			"node %s is the last manager; promote another with `heddle node promote`, or dissolve the cluster by running `heddle leave --force` on it",
			row.Name)
	}

	servers, err := vs.raft.Servers()
	if err != nil {
		return err
	}
	if row.Role == overlay.Manager && slices.Contains(servers, raftnode.Server{ID: row.ID, Voter: true}) {
		if err := vs.checkQuorumWithout(ctx, row); err != nil {
			return err
		}
	}

	inRaft := slices.ContainsFunc(servers, func(s raftnode.Server) bool { return s.ID == row.ID })
	if inRaft && row.ID == vs.Self {
		if err := vs.raft.Transfer(ctx); err != nil {
			return err
		}
		return overlay.Errorf(overlay.Unavailable, "leadership was transferred: %w", raftnode.ErrNotLeader)
	}

	// Change the role first, so that the node cannot ask for its vote back.
	if row.Role == overlay.Manager {
		cmd := state.SetRole{Node: row.ID, Role: overlay.Worker}
		if _, err := propose[state.NodeResult](ctx, vs.consensus, step+" role", cmd); err != nil {
			return err
		}
	}
	if inRaft {
		return vs.raft.Remove(ctx, row.ID)
	}
	return nil
}

// checkQuorumWithout returns an error if the other voters could not commit a manager's removal. The
// removal takes effect before it is committed, so they could not undo it either.
func (vs *voters) checkQuorumWithout(ctx context.Context, row overlay.Node) error {
	missing, err := vs.raft.MissingFromQuorum(ctx, row.ID)
	if err != nil || len(missing) == 0 {
		return err
	}

	nodes := vs.state.View().Nodes
	var names []string
	for _, id := range missing {
		names = append(names, cmp.Or(nodes[id].Name, id.Short()))
	}
	slices.Sort(names)
	return overlay.Errorf(overlay.InUse,
		"the managers would have no quorum without %s (no response from %s); first start or demote those that are down, or promote another and wait until `heddle node ls` shows it as Reachable",
		row.Name, strings.Join(names, ", "))
}

// voterStatus returns the servers in the Raft configuration and whether each is a voter.
func (vs *voters) voterStatus() map[overlay.NodeID]bool {
	isVoter := map[overlay.NodeID]bool{}
	servers, _ := vs.raft.Servers()
	for _, s := range servers {
		isVoter[s.ID] = s.Voter
	}
	return isVoter
}
