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
	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/changes"
)

// Leave takes this node out of its cluster, and everything of it off the disk and the kernel. Its
// own networks stay.
func (ms *membership) Leave(ctx context.Context, force bool) error {
	end, err := ms.beginChange()
	if err != nil {
		return err
	}
	defer end()
	switch _, why := ms.shutOut(); {
	case why == errLocked && !force:
		return overlay.Errorf(overlay.NotMember, "this manager's disk is locked, so that it can't tell the others: run `heddle unlock` first, or add --force")
	case why != nil:
		return ms.clean(ctx)
	}
	m, err := ms.joined()
	if err != nil {
		return err
	}
	eps, err := m.agent.Endpoints(ctx)
	if err != nil {
		return err
	}
	eps = slices.DeleteFunc(eps, func(e overlay.Endpoint) bool {
		return ms.core.own.Has(string(e.NetworkID))
	})
	if len(eps) > 0 && !force {
		return overlay.Errorf(overlay.InUse,
			"workloads are attached on this node (%s); detach them, or add --force",
			workloadNames(eps))
	}
	self, member := m.self()
	if member {
		if err := m.depart(ctx, force); err != nil {
			return err
		}
	}
	_ = m.gossip.Load().Leave(time.Second) // a hint to the others
	ms.stop()
	if err := ms.clean(ctx); err != nil {
		return err
	}
	report(ms.core.log, changes.Change{
		Sentence: "this node has left its cluster", Event: changes.Member(self, "left"),
	})
	return nil
}

// depart detaches what is left and tells the managers. With force it goes on without them.
func (m *member) depart(ctx context.Context, force bool) error {
	httpjson.Waiting(ctx, "the other participants")
	if err := m.agent.Drop(ctx); err != nil && !force {
		return err
	}
	httpjson.Waiting(ctx, "the managers")
	err := m.client.Leave(ctx)
	if err != nil && force {
		m.log.Warn("left without the managers' word; run `heddle node rm` on one of them",
			"err", err)
		return nil
	}
	return err
}

// clean takes away what a member leaves: identity, facts, the managers' log, kernel objects.
func (ms *membership) clean(ctx context.Context) error {
	ms.closeLone()
	if err := os.Remove(ms.core.identityFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return overlay.Errorf(overlay.Internal, "remove the node's identity: %w", err)
	}
	ms.mu.Lock()
	ms.removed, ms.why = nil, nil
	ms.mu.Unlock()
	ms.core.disk.set(pki.DiskLock{}, nil)
	err := errors.Join(ms.core.store.Leave(), cluster.Forget(ms.core.raftDir()), ms.core.segment().Clear(),
		disk.RemoveAsides(ms.core.cfg.DataDir)) // which hold keys
	if e := ms.goOnAlone(); e != nil {
		return errors.Join(err, e)
	}
	return errors.Join(err, ms.settled(ctx), ms.core.fastPath.Sync(ctx))
}

func workloadNames(eps []overlay.Endpoint) string {
	var s []string
	for _, e := range eps {
		s = append(s, e.Name)
	}
	slices.Sort(s)
	s = slices.Compact(s)
	if len(s) > 5 {
		s = append(s[:5], "…")
	}
	return strings.Join(s, ", ")
}
