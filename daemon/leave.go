//go:build linux

package daemon

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
	"github.com/heddle-net/heddle/overlay/event/changes"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// Leave removes this node from its cluster, and deletes the cluster's state from the disk and the
// kernel. Node-local networks are kept.
func (ms *membership) Leave(ctx context.Context, force bool) error {
	end, err := ms.beginChange()
	if err != nil {
		return err
	}
	defer end()

	_, exclusion := ms.exclusion()
	if exclusion == errLocked && !force {
		return overlay.Errorf(overlay.NotMember,
			"cannot notify the other managers while this manager is locked; run `heddle unlock` first, or add --force")
	}
	if exclusion != nil {
		return ms.clean(ctx)
	}

	m, err := ms.joined()
	if err != nil {
		return err
	}
	endpoints, err := m.agent.Endpoints(ctx)
	if err != nil {
		return err
	}
	endpoints = slices.DeleteFunc(endpoints, func(e overlay.Endpoint) bool {
		return ms.core.localNets.Has(string(e.NetworkID))
	})
	if len(endpoints) > 0 && !force {
		return overlay.Errorf(overlay.InUse,
			"cannot leave while workloads are attached (%s); detach them, or add --force",
			workloadNames(endpoints))
	}

	self, isMember := m.self()
	if isMember {
		if err := m.depart(ctx, force); err != nil {
			return err
		}
	}
	_ = m.gossip.Load().Leave(time.Second) // best effort

	ms.stop()
	if err := ms.clean(ctx); err != nil {
		return err
	}
	logChange(ms.core.log, changes.Change{
		Sentence: "this node left the cluster",
		Event:    changes.Member(self, "left"),
	})
	return nil
}

// depart detaches the remaining workloads and notifies the managers. With force, it ignores
// failures.
func (m *member) depart(ctx context.Context, force bool) error {
	httpjson.Waiting(ctx, "the other participants")
	if err := m.agent.DetachAll(ctx); err != nil && !force {
		return err
	}

	httpjson.Waiting(ctx, "the managers")
	err := m.client.Leave(ctx)
	if err != nil && force {
		m.log.Warn("failed to notify the managers, leaving anyway; run `heddle node rm` on a manager",
			"err", err)
		return nil
	}
	return err
}

// clean removes a former member's identity, cluster state, Raft log and kernel objects.
func (ms *membership) clean(ctx context.Context) error {
	ms.stopStandalone()
	if err := os.Remove(ms.core.identityFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return overlay.Errorf(overlay.Internal, "failed to remove the node identity: %w", err)
	}

	ms.mu.Lock()
	ms.excludedID, ms.excludedErr = nil, nil
	ms.mu.Unlock()
	ms.core.diskLock.set(pki.DiskLock{}, nil)
	journal.FromLogger(ms.core.log).ForgetAudit()

	err := errors.Join(
		ms.core.store.Leave(),
		cluster.Forget(ms.core.raftDir()),
		ms.core.segment().Clear(),
		os.RemoveAll(ms.core.journalFile()),
		disk.RemoveQuarantined(ms.core.cfg.DataDir), // quarantined files contain keys
	)

	if startErr := ms.runStandalone(); startErr != nil {
		return errors.Join(err, startErr)
	}
	return errors.Join(err, ms.awaitStandalone(ctx), ms.core.fastPath.Sync(ctx))
}

// workloadNames lists the first few workloads that have the given endpoints.
func workloadNames(endpoints []overlay.Endpoint) string {
	const maxNames = 5

	var names []string
	for _, e := range endpoints {
		names = append(names, e.Name)
	}
	slices.Sort(names)
	names = slices.Compact(names)

	if len(names) > maxNames {
		names = append(names[:maxNames], "…")
	}
	return strings.Join(names, ", ")
}
