//go:build linux

package daemon

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/changes"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// Events returns the cluster's events, as gathered by a manager. It returns only local events if r
// asks for that or no manager is reachable.
func (d *Daemon) Events(ctx context.Context, r event.Request) (event.Page, error) {
	m := d.membership.current()
	if r.Local || m == nil {
		return d.membership.localEvents(ctx, r)
	}
	ctx, cancel := context.WithTimeout(ctx, eventsTimeout)
	defer cancel()
	page, err := m.events.query(ctx, r)
	if err == nil || overlay.KindOf(err) == overlay.Invalid {
		return page, err
	}
	page, err = d.membership.localEvents(ctx, r)
	page.Alone = "no manager is reachable"
	return page, err
}

// eventsTimeout bounds a request for events, even if other nodes hang.
const eventsTimeout = 4500 * time.Millisecond

// localEvents returns the events that this node has recorded.
func (ms *membership) localEvents(ctx context.Context, r event.Request) (event.Page, error) {
	page, err := journal.FromLogger(ms.core.log).Answer(ctx, r)
	name, _ := nodeName()
	if m := ms.current(); m != nil {
		name = m.state().NodeName(m.cred.Identity().Node)
	}
	for i := range page.Events {
		page.Events[i].Node = name
	}
	return page, err
}

// clusterEvents provides the events of all nodes, which managers gather.
type clusterEvents struct {
	m        *member
	gatherer *journal.Gatherer
}

func newClusterEvents(m *member) *clusterEvents {
	e := &clusterEvents{m: m}
	own := func(ctx context.Context, r event.Request) (event.Page, error) {
		return m.membership.localEvents(ctx, r)
	}
	e.gatherer = journal.NewGatherer(journal.Source{Read: own}, e.sources)
	return e
}

// query gathers the events on a manager. On a worker, it forwards r to the connected manager.
func (e *clusterEvents) query(ctx context.Context, r event.Request) (event.Page, error) {
	if e.m.rpcAgent.Load() == nil {
		return event.Page{}, errStarting
	}
	if e.m.role.running() != nil {
		return e.gatherer.Answer(ctx, r)
	}
	from, _ := e.m.watcher.Load().Source()
	if from == "" {
		return event.Page{}, overlay.Errorf(overlay.Unavailable, "no manager is reachable")
	}
	return e.m.peers.Journal(from).ClusterEvents(ctx, r)
}

// sources returns an event source for every other node. Those of suspended nodes fail immediately.
func (e *clusterEvents) sources() map[overlay.NodeID]journal.Source {
	out := map[overlay.NodeID]journal.Source{}
	for id, n := range e.m.state().Nodes {
		if id == e.m.cred.Identity().Node {
			continue
		}
		out[id] = journal.Source{
			Name: n.Name, Manager: n.Role == overlay.Manager,
			Read: func(ctx context.Context, r event.Request) (event.Page, error) {
				if _, is := e.m.gossip.Load().Suspended()[id]; is {
					return event.Page{}, overlay.Errorf(overlay.Unavailable, "node is suspended")
				}
				return e.m.peers.Journal(id).Events(ctx, r)
			},
		}
	}
	return out
}

// Events returns the events that this node has recorded.
func (h nodeService) Events(ctx context.Context, r event.Request) (event.Page, error) {
	return h.m.membership.localEvents(ctx, r)
}

// ClusterEvents returns the events of all nodes. It fails unless this node is a manager.
func (h nodeService) ClusterEvents(ctx context.Context, r event.Request) (event.Page, error) {
	if h.m.role.running() == nil {
		return event.Page{}, overlay.Errorf(overlay.Unavailable, "this node is not a manager")
	}
	by := rpc.CallerOf(ctx)
	for {
		page, err := h.m.events.query(ctx, r)
		all := len(page.Events)
		page.Events = visibleEvents(page.Events, by.Role, h.m.state().NodeName(by.Node))
		if by.Role != overlay.Manager {
			page.Events = withoutExcluded(page.Events, h.m.state(), by.Node)
		}
		if err != nil || len(page.Events) > 0 || all == 0 {
			return page, err
		}
		r.After = page.Next
	}
}

// visibleEvents filters events for the requesting node. A worker does not see kernel repairs or
// refused requests on other hosts, or the users behind their changes.
func visibleEvents(all []event.Event, role overlay.Role, name string) []event.Event {
	return slices.DeleteFunc(all, func(e event.Event) bool {
		if e.Kind == event.Audit {
			return role != overlay.Manager && e.Attributes["node"] != name
		}
		ofHost := e.Kind == event.Kernel || e.Action == "refused"
		return ofHost && role != overlay.Manager && e.Node != name
	})
}

// withoutExcluded drops the events about other nodes' workloads in the networks whose policy excludes
// the node.
func withoutExcluded(all []event.Event, f *overlay.ClusterState, id overlay.NodeID) []event.Event {
	node, excluded := f.Nodes[id], map[string]bool{}
	for _, n := range f.All() {
		if !n.Policy.AdmitsNode(node) {
			excluded[n.Name] = true
		}
	}
	return slices.DeleteFunc(all, func(e event.Event) bool {
		remote := e.Kind == event.Backend || e.Kind == event.Endpoint && e.Node != node.Name
		return remote && excluded[e.Attributes["network"]]
	})
}

const (
	snapshotInterval    = time.Second            // maximum time between snapshots
	snapshotMinInterval = 100 * time.Millisecond // minimum time between snapshots
)

// reporter logs cluster events by comparing successive snapshots of this node's view.
type reporter struct {
	m       *member
	tracker changes.Tracker
	now     changes.Snapshot
	peers   peerView // the view from which now.Peers was listed

	// When services were last listed, and the gossip and cluster state revisions at that time.
	listed                  time.Time
	revision, stateRevision uint64
}

// run reports changes until ctx is canceled.
func (r *reporter) run(ctx context.Context) error {
	for ctx.Err() == nil {
		r.snapshot(ctx)
		for _, c := range r.tracker.Next(r.now) {
			report(r.m.log, c)
		}
		select {
		case <-ctx.Done():
		case <-wake.Tick(snapshotInterval):
		case <-r.m.watcher.Load().Newer(r.now.ClusterState):
			select {
			case <-time.After(snapshotMinInterval - time.Since(r.now.At)):
			case <-ctx.Done():
			}
		}
	}
	return nil
}

// snapshot records the current view of the cluster in r.now.
func (r *reporter) snapshot(ctx context.Context) {
	m, last, g := r.m, r.now, r.m.gossip.Load()
	view := m.peerView()
	r.now = changes.Snapshot{
		At: time.Now(), Self: m.cred.Identity().Node, ClusterState: view.state, Peers: last.Peers,
		Services: last.Services,
	}
	if view != r.peers {
		r.now.Peers, r.peers = g.Peers(), view
	}
	if from, beat := m.watcher.Load().Source(); from != "" && beat.HasLeader() {
		r.now.Leader = beat.Leader
	}
	manager := m.role.running()
	switch {
	case manager == nil:
		r.now.Services = nil
	case r.now.ClusterState.Services.Len() == 0:
		r.now.Services = []overlay.ServiceRow{}
	default:
		r.listServices(ctx, manager, g.Revision())
	}
}

// listServices refreshes the services in the snapshot if anything has changed. It is rate-limited,
// because its cost grows with the number of backends.
func (r *reporter) listServices(ctx context.Context, manager *cluster.Manager, revision uint64) {
	same := r.revision == revision && r.now.ClusterState.Revision == r.stateRevision
	if r.now.At.Sub(r.listed) < snapshotInterval || same && r.now.Services != nil {
		return
	}
	rows, _ := manager.Services(ctx) // never fails
	if r.listed = r.now.At; r.now.Services == nil && isOlder(rows, r.now.ClusterState) {
		return // the manager is still replaying its log, and old changes are no events
	}
	r.now.Services, r.revision, r.stateRevision = rows, revision, r.now.ClusterState.Revision
}

// isOlder reports whether a list of services lacks a change that the cluster state has.
func isOlder(rows []overlay.ServiceRow, f *overlay.ClusterState) bool {
	updated := make(map[overlay.ServiceID]uint64, len(rows))
	for _, r := range rows {
		updated[r.ID] = r.Updated
	}
	for id, s := range f.Services.All() {
		if updated[id] < s.Updated {
			return true
		}
	}
	return false
}

// report logs a change as an event.
func report(log *slog.Logger, c changes.Change) {
	level, what := slog.LevelInfo, journal.Event(c.Event)
	if c.Warning {
		level = slog.LevelWarn
	}
	if c.Routine {
		what = journal.Routine(c.Event)
	}
	log.LogAttrs(context.Background(), level, c.Sentence, what)
}
