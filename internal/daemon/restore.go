//go:build linux

package daemon

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/daemon/advertise"
	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// HasLeader reports whether this node can reach managers that have a leader.
func (h nodeService) HasLeader() bool {
	return h.m.watcher.Load() != nil && h.m.watcher.Load().HasLeader()
}

// Remember remembers a manager as a fallback for those in the cluster state.
func (h nodeService) Remember(m rpc.Manager) { h.m.client.Remember(m) }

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
	saved, err := cluster.ParseBackup(r.State)
	if err != nil {
		return reply, err
	}
	if m := ms.current(); m != nil && m.lacksLog() && m.place().Cluster == saved.Cluster {
		return m.restore(ctx, saved, r)
	}
	if err := ms.checkNotMember(); err != nil {
		return reply, err
	}
	defer func() { err = errors.Join(err, ms.resumeStandalone()) }()
	at, err := ms.chooseAddresses(advertise.Request{
		Command: "restore FILE", Advertise: r.AdvertiseAddr, Listen: r.ListenAddr,
		DataPath: r.DataPathAddr, Six: &saved.Params.DataPath6,
	})
	if err != nil {
		return reply, err
	}
	id, self, err := ms.prepareNode(at, saved.Params.DataPathPort)
	if err != nil {
		return reply, err
	}
	b := restoration{ParsedBackup: saved, self: self}
	if b.input.Held, err = collectForRestore(ctx, saved, id, b.self.Control, r.Force); err != nil {
		return reply, err
	}
	defer func() { reply.Warnings = natWarnings(at, self.Name) }()
	if reply, id, err = b.plan(id); err != nil || r.Try {
		return reply, err
	}
	err = ms.bootstrap(ctx, id, at, func(m *cluster.Manager) error {
		if reply, err = m.Restore(saved, b.self, b.input); err != nil {
			return err
		}
		return failpoint.At("restore/log")
	}, func(m *cluster.Manager, ctx context.Context) error {
		if err := m.AwaitLeadership(ctx); err != nil {
			return err
		}
		return failpoint.At("restore/led")
	})
	if err != nil {
		return reply, err
	}
	return reply, failpoint.At("restore/answer")
}

func (c *core) newNode(id pki.Identity, name string, at store.Addresses) cluster.NewNode {
	return cluster.NewNode{
		ID: id.Node, Key: id.Public(), Name: name,
		Control: netip.AddrPortFrom(at.Advertise, c.cfg.ControlPort),
		Gossip:  netip.AddrPortFrom(at.Advertise, c.cfg.GossipPort),
	}
}

// restoration holds the inputs for restoring a cluster on this node.
type restoration struct {
	*cluster.ParsedBackup
	self  cluster.NewNode
	input cluster.RecoveryInput
}

// plan returns what the restore will do, and this node's identity in the restored cluster.
func (b *restoration) plan(id pki.Identity) (overlay.Recovery, pki.Identity, error) {
	b.input.Self, b.input.Now = id.Node, time.Now().Unix()
	r, revision, err := b.Try(b.self, b.input)
	if err == nil {
		id, err = b.Manager(id, revision, time.Now())
	}
	return r, id, err
}

// lacksLog reports whether this node is a manager that has lost its Raft log and sees no leader.
func (m *member) lacksLog() bool {
	row, member := m.self()
	return member && row.Role == overlay.Manager && m.role.running() == nil && !m.watcher.Load().HasLeader() &&
		errors.Is(m.role.problem(), raftnode.ErrLost)
}

// restore restores a backup on a manager that has lost its Raft log. Its cached state is merged
// like that of any other node, and its workloads keep running.
func (m *member) restore(
	ctx context.Context, saved *cluster.ParsedBackup, r overlay.RestoreRequest,
) (reply overlay.Recovery, err error) {
	id := m.cred.Identity()
	b := restoration{ParsedBackup: saved, self: m.core.newNode(id, m.state().Nodes[id.Node].Name, m.addrs)}
	httpjson.Waiting(ctx, "the other nodes")
	if b.input.Held, err = m.collectState(ctx, saved.Revision); err != nil {
		return reply, err
	}
	if err := m.checkNoMajority(b.input); err != nil && !r.Force {
		return reply, err
	}
	if reply, id, err = b.plan(id); err != nil || r.Try {
		return reply, err
	}
	reply, err = m.restartAsSoleManager(ctx, id,
		func(r *role) (manager *cluster.Manager, report overlay.Recovery, err error) {
			if _, err = disk.Quarantine(m.core.raftDir(), time.Now()); err == nil {
				manager, err = cluster.Open(r.config())
			}
			if err == nil {
				report, err = manager.Restore(saved, b.self, b.input)
			}
			return manager, report, err
		})
	if err != nil {
		return reply, err
	}
	return reply, m.core.saveIdentity(id)
}

// managerLossTimeout is how long nodes may take to notice that no manager is reachable. Until then
// they do not share their state with a manager that they do not know.
const managerLossTimeout = 12 * time.Second

// collectForRestore returns the state that the nodes in a backup have gained since it was taken. It
// fails if the cluster has a leader. It also fails if running nodes withhold their state, for
// example because they are connected to leaderless managers, unless force is set.
func collectForRestore(
	ctx context.Context, saved *cluster.ParsedBackup, id pki.Identity, at netip.AddrPort, force bool,
) (map[overlay.NodeID]overlay.Held, error) {
	id, err := saved.Manager(id, cluster.MaxRevision, time.Now())
	if err != nil {
		return nil, err
	}
	cred, err := pki.NewCredentials(id, func(pki.Subject) bool { return false }, time.Now)
	if err != nil {
		return nil, err
	}
	f := *saved.ClusterState()
	all := rpc.NewNodeClient(cred, nil, func(n overlay.NodeID) (netip.AddrPort, bool) {
		row, known := f.Nodes[n]
		return row.Control, known
	})
	all.At = at
	defer all.Close()
	httpjson.Waiting(ctx, "the cluster's nodes")
	for begun := time.Now(); ; {
		led, running := probeNodes(ctx, all, &f)
		if len(led) > 0 {
			return nil, overlay.Errorf(overlay.InUse, "cannot restore while the cluster is running: %s can reach managers that have a leader; to roll back to the backup, first stop the daemon on all managers",
				overlay.Several(slices.Sorted(maps.Values(led))))
		}
		held := cluster.CollectState(ctx, all, &f, saved.Revision)
		nodes, more := mergeNodes(f.Nodes, held)
		if f.Nodes = nodes; more {
			continue
		}
		maps.DeleteFunc(running, func(n overlay.NodeID, _ string) bool {
			_, reported := held[n]
			return reported
		})
		if len(running) == 0 || force {
			held[id.Node] = overlay.Held{Revision: saved.Revision}
			return held, nil
		}
		names := overlay.Several(slices.Sorted(maps.Values(running)))
		if time.Since(begun) > managerLossTimeout {
			return nil, overlay.Errorf(overlay.InUse, "cannot restore: running nodes do not accept this manager (%s); if they are connected to managers without a leader, run `heddle recover` on one of those, which loses less than a backup; if the CA was rotated after the backup, they must rejoin; add --force to restore without them", names)
		}
		httpjson.Waiting(ctx, names+" to notice that no manager is left")
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// mergeNodes returns nodes updated with the newer entries in held, and whether there were any.
func mergeNodes(
	nodes map[overlay.NodeID]overlay.Node, held map[overlay.NodeID]overlay.Held,
) (all map[overlay.NodeID]overlay.Node, more bool) {
	all = maps.Clone(nodes)
	for _, h := range held {
		for id, n := range h.Nodes {
			if n.Index > all[id].Index {
				all[id], more = n, true
			}
		}
	}
	return all, more
}

// probeNodes returns the names of the nodes that can reach managers with a leader, and of all nodes
// that are running.
func probeNodes(
	ctx context.Context, all *rpc.NodeClient, f *overlay.ClusterState,
) (led, running map[overlay.NodeID]string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	led, running = map[overlay.NodeID]string{}, map[overlay.NodeID]string{}
	var wg sync.WaitGroup
	var mu sync.Mutex
	for id, n := range f.Nodes {
		if id == all.Self() {
			continue
		}
		wg.Go(func() {
			hasLeader, isRunning := all.HasLeader(ctx, id)
			mu.Lock()
			defer mu.Unlock()
			if isRunning {
				running[id] = n.Name
			}
			if hasLeader {
				led[id] = n.Name
			}
		})
	}
	wg.Wait()
	return led, running
}
