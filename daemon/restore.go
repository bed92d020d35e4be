//go:build linux

package daemon

import (
	"context"
	"errors"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/daemon/advertise"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// Restore makes this node the only manager of the cluster in a backup, merging in newer state from
// reachable nodes. The node must be outside any cluster, or be a manager of that cluster whose Raft
// log is lost.
func (ms *membership) Restore(
	ctx context.Context, r overlay.RestoreRequest,
) (reply overlay.Recovery, err error) {
	end, err := ms.beginChange()
	if err != nil {
		return reply, err
	}
	defer end()
	defer func() {
		if err == nil && !r.Try {
			ms.auditRecovery(ctx, "restore")
		}
	}()

	backup, err := cluster.ParseBackup(r.State)
	if err != nil {
		return reply, err
	}
	if m := ms.current(); m != nil && m.lacksLog() && m.clusterID() == backup.Cluster {
		return m.restore(ctx, backup, r)
	}

	if err := ms.checkNotMember(); err != nil {
		return reply, err
	}
	defer func() { err = errors.Join(err, ms.resumeStandalone()) }()
	return ms.restoreAsNewNode(ctx, backup, r)
}

// restoreAsNewNode restores a backup on a node that is not in a cluster.
func (ms *membership) restoreAsNewNode(
	ctx context.Context, backup *cluster.ParsedBackup, r overlay.RestoreRequest,
) (reply overlay.Recovery, err error) {
	addrs, err := ms.chooseAddresses(ctx, advertise.Request{
		Command:   "restore FILE",
		Advertise: r.AdvertiseAddr,
		Listen:    r.ListenAddr,
		DataPath:  r.DataPathAddr,
		IPv6:      &backup.Params.DataPath6,
	})
	if err != nil {
		return reply, err
	}
	id, self, err := ms.prepareNode(addrs, backup.Params.DataPathPort)
	if err != nil {
		return reply, err
	}

	job := restoration{backup: backup, self: self}
	if job.input.Held, err = collectForRestore(ctx, backup, id, self.Control, r.Force); err != nil {
		return reply, err
	}
	defer func() { reply.Warnings = natWarnings(addrs, self.Name) }()
	if reply, id, err = job.plan(id); err != nil || r.Try {
		return reply, err
	}

	initLog := func(manager *cluster.Manager) (err error) {
		if reply, err = manager.Restore(backup, job.self, job.input); err != nil {
			return err
		}
		return failpoint.At("restore/log")
	}
	awaitLeader := func(ctx context.Context, manager *cluster.Manager) error {
		if err := manager.AwaitLeadership(ctx); err != nil {
			return err
		}
		return failpoint.At("restore/led")
	}
	if err := ms.bootstrap(ctx, id, addrs, initLog, awaitLeader); err != nil {
		return reply, err
	}
	return reply, failpoint.At("restore/answer")
}

// restoration holds the inputs for restoring a cluster on this node.
type restoration struct {
	backup *cluster.ParsedBackup
	self   cluster.NewNode
	input  cluster.RecoveryInput
}

// plan returns what the restore will do, and this node's identity in the restored cluster.
func (r *restoration) plan(id pki.Identity) (overlay.Recovery, pki.Identity, error) {
	r.input.Self = id.Node
	r.input.Now = time.Now().Unix()
	report, revision, err := r.backup.PlanRestore(r.self, r.input)
	if err != nil {
		return report, id, err
	}

	id, err = r.backup.Manager(id, revision, time.Now())
	return report, id, err
}

// lacksLog reports whether this node is a manager that has lost its Raft log and sees no leader.
func (m *member) lacksLog() bool {
	row, isMember := m.self()
	if !isMember || row.Role != overlay.Manager || m.role.running() != nil {
		return false
	}
	return !m.watcher.Load().HasLeader() && errors.Is(m.role.problem(), raftnode.ErrLost)
}

// restore restores a backup on a manager that has lost its Raft log. Its cached state is merged
// like that of any other node, and its workloads keep running.
func (m *member) restore(
	ctx context.Context, backup *cluster.ParsedBackup, r overlay.RestoreRequest,
) (reply overlay.Recovery, err error) {
	id := m.cred.Identity()
	job := restoration{backup: backup, self: m.core.newNode(id, m.state().Nodes[id.Node].Name, m.addrs)}

	httpjson.Waiting(ctx, "the other nodes")
	if job.input.Held, err = m.collectState(ctx, backup.Revision); err != nil {
		return reply, err
	}
	if err := m.checkNoMajority(job.input); err != nil && !r.Force {
		return reply, err
	}
	if reply, id, err = job.plan(id); err != nil || r.Try {
		return reply, err
	}

	begin := func(next *role) (*cluster.Manager, overlay.Recovery, error) {
		if _, err := disk.Quarantine(m.core.raftDir(), time.Now()); err != nil {
			return nil, overlay.Recovery{}, err
		}
		manager, err := cluster.Open(next.config())
		if err != nil {
			return manager, overlay.Recovery{}, err
		}
		report, err := manager.Restore(backup, job.self, job.input)
		return manager, report, err
	}
	if reply, err = m.restartAsSoleManager(ctx, id, begin); err != nil {
		return reply, err
	}
	return reply, m.core.saveIdentity(id)
}
