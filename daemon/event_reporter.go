//go:build linux

package daemon

import (
	"context"
	"log/slog"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/changes"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

const (
	snapshotInterval    = time.Second            // maximum time between snapshots
	snapshotMinInterval = 100 * time.Millisecond // minimum time between snapshots
)

// reporter logs cluster events by comparing successive snapshots of this node's view.
type reporter struct {
	m       *member
	tracker changes.Tracker
	latest  changes.Snapshot
	peers   peerView // the view from which latest.Peers was listed

	// When services were last listed, and the revisions at that time.
	listedAt time.Time
	listed   listRevisions
}

// listRevisions identifies what a list of services depends on. The cluster state may come from another
// manager, so it can have a change before this node's manager does.
type listRevisions struct{ gossip, state, manager uint64 }

// serviceLister is the part of a manager that a reporter reads.
type serviceLister interface {
	Revision() uint64
	Services(context.Context) ([]overlay.ServiceRow, error)
}

// run reports changes until ctx is canceled.
func (r *reporter) run(ctx context.Context) error {
	for ctx.Err() == nil {
		r.snapshot(ctx)
		for _, change := range r.tracker.Next(r.latest) {
			logChange(r.m.log, change)
		}

		select {
		case <-ctx.Done():
		case <-wake.Tick(snapshotInterval):
		case <-r.m.watcher.Load().Newer(r.latest.ClusterState):
			select {
			case <-time.After(snapshotMinInterval - time.Since(r.latest.At)):
			case <-ctx.Done():
			}
		}
	}
	return nil
}

// snapshot records the current view of the cluster in r.latest.
func (r *reporter) snapshot(ctx context.Context) {
	m, g := r.m, r.m.gossip.Load()
	previous := r.latest
	view := m.peerView()
	r.latest = changes.Snapshot{
		At:           time.Now(),
		Self:         m.nodeID(),
		ClusterState: view.state,
		Peers:        previous.Peers,
		Services:     previous.Services,
	}

	if view != r.peers {
		r.latest.Peers = g.Peers()
		r.peers = view
	}
	if source, heartbeat := m.watcher.Load().Source(); source != "" && heartbeat.HasLeader() {
		r.latest.Leader = heartbeat.Leader
	}

	manager := m.role.running()
	switch {
	case manager == nil:
		r.latest.Services = nil
		m.history.listed.Store(nil)
	case r.latest.ClusterState.Services.Len() == 0:
		r.latest.Services = []overlay.ServiceRow{}
	default:
		r.listServices(ctx, manager, g.Revision())
	}
}

// listServices refreshes the services in the snapshot if anything has changed. It is rate-limited,
// because its cost grows with the number of backends.
func (r *reporter) listServices(ctx context.Context, manager serviceLister, gossipRevision uint64) {
	state := r.latest.ClusterState
	revisions := listRevisions{gossip: gossipRevision, state: state.Revision, manager: manager.Revision()}
	isFirst := r.latest.Services == nil
	isUnchanged := revisions == r.listed
	isTooSoon := r.latest.At.Sub(r.listedAt) < snapshotInterval
	if isTooSoon || (isUnchanged && !isFirst) {
		return
	}

	rows, _ := manager.Services(ctx) // never fails
	r.listedAt = r.latest.At
	if isFirst && isOlder(rows, state) {
		return // the manager is still replaying its log, and old changes are not events
	}

	r.latest.Services = rows
	r.m.history.listed.Store(&rows)
	r.m.core.workloadsChanged.Send()
	r.listed = revisions
}

// isOlder reports whether a list of services lacks a change that the cluster state has.
func isOlder(rows []overlay.ServiceRow, state *overlay.ClusterState) bool {
	updated := make(map[overlay.ServiceID]uint64, len(rows))
	for _, r := range rows {
		updated[r.ID] = r.Updated
	}

	for id, s := range state.Services.All() {
		if updated[id] < s.Updated {
			return true
		}
	}
	return false
}

// logChange logs a change as an event.
func logChange(log *slog.Logger, c changes.Change) {
	level := slog.LevelInfo
	if c.Warning {
		level = slog.LevelWarn
	}
	attr := journal.Event(c.Event)
	if c.Routine {
		attr = journal.Routine(c.Event)
	}
	log.LogAttrs(context.Background(), level, c.Sentence, attr)
}
