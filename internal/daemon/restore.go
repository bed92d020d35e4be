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

// Led says whether managers that have a leader are in reach.
func (h holderOf) Led() bool { return h.m.watcher != nil && h.m.watcher.Led() }

// Meet remembers a manager, for when those that the facts name are gone.
func (h holderOf) Meet(m rpc.Manager) { h.m.client.Meet(m) }

// Restore makes this node the only manager of a cluster that a backup has, with what the nodes in
// reach know beside it. It is in no cluster, or in that one, as a manager that has lost its log.
func (ms *membership) Restore(
	ctx context.Context, r overlay.RestoreRequest,
) (reply overlay.Recovery, err error) {
	end, err := ms.beginChange()
	if err != nil {
		return reply, err
	}
	defer end()
	saved, err := cluster.NewSaved(r.State)
	if err != nil {
		return reply, err
	}
	if m := ms.current(); m != nil && m.lacksLog() && m.place().Cluster == saved.Cluster {
		return m.restore(ctx, saved, r)
	}
	if err := ms.outside(); err != nil {
		return reply, err
	}
	defer func() { err = errors.Join(err, ms.stayAlone()) }()
	at, err := ms.addresses(advertise.Request{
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
	b := beginning{Saved: saved, self: self}
	if b.alone.Held, err = askSaved(ctx, saved, id, b.self.Control, r.Force); err != nil {
		return reply, err
	}
	if reply, id, err = b.plan(id); err != nil || r.Try {
		return reply, err
	}
	err = ms.begin(ctx, id, at, func(m *cluster.Manager) error {
		if reply, err = m.Restore(saved, b.self, b.alone); err != nil {
			return err
		}
		return failpoint.At("restore/log")
	}, func(m *cluster.Manager, ctx context.Context) error {
		if err := m.Led(ctx); err != nil {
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

// beginning is a saved cluster as a node begins it again.
type beginning struct {
	*cluster.Saved
	self  cluster.NewNode
	alone cluster.Alone
}

// plan says what the restore will do, and who the node is in it.
func (b *beginning) plan(id pki.Identity) (overlay.Recovery, pki.Identity, error) {
	b.alone.Self, b.alone.Now = id.Node, time.Now().Unix()
	r, revision, err := b.Try(b.self, b.alone)
	if err == nil {
		id, err = b.Manager(id, revision, time.Now())
	}
	return r, id, err
}

// lacksLog says whether this node is a manager whose log is lost, and nobody leads.
func (m *member) lacksLog() bool {
	row, member := m.self()
	return member && row.Role == overlay.Manager && m.role.running() == nil && !m.watcher.Led() &&
		errors.Is(m.role.problem(), raftnode.ErrLost)
}

// restore gives a manager that has lost its log the state of a backup. What it knows itself counts
// as that of other nodes, and its workloads go on.
func (m *member) restore(
	ctx context.Context, saved *cluster.Saved, r overlay.RestoreRequest,
) (reply overlay.Recovery, err error) {
	id := m.cred.Identity()
	b := beginning{Saved: saved, self: m.core.newNode(id, m.facts().Nodes[id.Node].Name, m.at)}
	httpjson.Waiting(ctx, "the other nodes")
	if b.alone.Held, err = m.askAll(ctx, saved.Revision); err != nil {
		return reply, err
	}
	if err := m.outvoted(b.alone); err != nil && !r.Force {
		return reply, err
	}
	if reply, id, err = b.plan(id); err != nil || r.Try {
		return reply, err
	}
	reply, err = m.beginAgain(ctx, id,
		func(r *role) (manager *cluster.Manager, did overlay.Recovery, err error) {
			if _, err = disk.PutAside(m.core.raftDir(), time.Now()); err == nil {
				manager, err = cluster.Open(r.config())
			}
			if err == nil {
				did, err = manager.Restore(saved, b.self, b.alone)
			}
			return manager, did, err
		})
	if err != nil {
		return reply, err
	}
	return reply, m.core.saveIdentity(id)
}

// giveUpTime is how long nodes may take to see that no manager is in reach. Until then they tell
// nothing to one that their managers don't know.
const giveUpTime = 12 * time.Second

// askSaved has the nodes of a saved cluster say what they know that the backup does not. It is an
// error where the cluster has a leader; where managers without one run, it can be forced.
func askSaved(
	ctx context.Context, saved *cluster.Saved, id pki.Identity, at netip.AddrPort, force bool,
) (map[overlay.NodeID]overlay.Held, error) {
	id, err := saved.Manager(id, cluster.Anytime, time.Now())
	if err != nil {
		return nil, err
	}
	cred, err := pki.NewCredentials(id, func(pki.Subject) bool { return false }, time.Now)
	if err != nil {
		return nil, err
	}
	f := *saved.Facts()
	all := rpc.NewHolders(cred, nil, func(n overlay.NodeID) (netip.AddrPort, bool) {
		row, known := f.Nodes[n]
		return row.Control, known
	})
	all.At = at
	defer all.Close()
	httpjson.Waiting(ctx, "the nodes of the cluster")
	for begun := time.Now(); ; {
		led, running := survey(ctx, all, &f)
		if len(led) > 0 {
			return nil, overlay.Errorf(overlay.InUse, "the cluster lives: %s reach managers that have a leader; to go back to the backup, stop the daemon on all managers first",
				overlay.Several(slices.Sorted(maps.Values(led))))
		}
		held := cluster.AskOthers(ctx, all, &f, saved.Revision)
		nodes, more := later(f.Nodes, held)
		if f.Nodes = nodes; more {
			continue
		}
		maps.DeleteFunc(running, func(n overlay.NodeID, _ string) bool {
			_, told := held[n]
			return told
		})
		if len(running) == 0 || force {
			held[id.Node] = overlay.Held{Revision: saved.Revision}
			return held, nil
		}
		names := overlay.Several(slices.Sorted(maps.Values(running)))
		if time.Since(begun) > giveUpTime {
			return nil, overlay.Errorf(overlay.InUse, "%s run, and don't follow this node. Either they reach managers that have no leader: `heddle recover` on one of those loses less than a backup. Or the cluster's CA was replaced after the backup: they have to join anew. --force goes on without them", names)
		}
		httpjson.Waiting(ctx, names+" to see that no manager is left")
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// later are nodes with the newest rows that others have of them, and whether any is news.
func later(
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

// survey asks all nodes whether they run. led are those in reach of managers that have a leader.
func survey(
	ctx context.Context, all *rpc.Holders, f *overlay.Facts,
) (led, running map[overlay.NodeID]string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	led, running = map[overlay.NodeID]string{}, map[overlay.NodeID]string{}
	var asked sync.WaitGroup
	var mu sync.Mutex
	for id, n := range f.Nodes {
		if id == all.Self() {
			continue
		}
		asked.Go(func() {
			follows, runs := all.Led(ctx, id)
			mu.Lock()
			defer mu.Unlock()
			if runs {
				running[id] = n.Name
			}
			if follows {
				led[id] = n.Name
			}
		})
	}
	asked.Wait()
	return led, running
}
