//go:build linux

package daemon

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/changes"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// Events tells what has happened in the cluster, by a manager, or on this node alone.
func (d *Daemon) Events(ctx context.Context, r event.Request) (event.Page, error) {
	m := d.membership.current()
	if r.Local || m == nil {
		return d.membership.ownEvents(ctx, r)
	}
	ctx, cancel := context.WithTimeout(ctx, eventsTime)
	defer cancel()
	page, err := m.events.answer(ctx, r)
	if err == nil || overlay.KindOf(err) == overlay.Invalid {
		return page, err
	}
	page, err = d.membership.ownEvents(ctx, r)
	page.Alone = "no manager answers"
	return page, err
}

// eventsTime is how long a question for events may take, whoever hangs.
const eventsTime = 4500 * time.Millisecond

// ownEvents are those that this node has seen.
func (ms *membership) ownEvents(ctx context.Context, r event.Request) (event.Page, error) {
	page, err := journal.Of(ms.core.log).Answer(ctx, r)
	name, _ := nodeName()
	if m := ms.current(); m != nil {
		name = m.facts().NodeName(m.cred.Identity().Node)
	}
	for i := range page.Events {
		page.Events[i].Node = name
	}
	return page, err
}

// clusterEvents are those of all nodes, as managers gather them.
type clusterEvents struct {
	m   *member
	all *journal.Gatherer
}

func newClusterEvents(m *member) *clusterEvents {
	e := &clusterEvents{m: m}
	own := func(ctx context.Context, r event.Request) (event.Page, error) {
		return m.membership.ownEvents(ctx, r)
	}
	e.all = journal.NewGatherer(journal.Source{Read: own}, e.others)
	return e
}

// answer is of this node, where it is a manager, or of the one that it follows.
func (e *clusterEvents) answer(ctx context.Context, r event.Request) (event.Page, error) {
	if e.m.holder.Load() == nil {
		return event.Page{}, errStarting
	}
	if e.m.role.running() != nil {
		return e.all.Answer(ctx, r)
	}
	from, _ := e.m.watcher.Source()
	if from == "" {
		return event.Page{}, overlay.Errorf(overlay.Unavailable, "no manager answers")
	}
	return e.m.others.Journal(from).ClusterEvents(ctx, r)
}

// others are the other nodes. Those that are suspended are not waited for.
func (e *clusterEvents) others() map[overlay.NodeID]journal.Source {
	out := map[overlay.NodeID]journal.Source{}
	for id, n := range e.m.facts().Nodes {
		if id == e.m.cred.Identity().Node {
			continue
		}
		out[id] = journal.Source{
			Name: n.Name, Manager: n.Role == overlay.Manager,
			Read: func(ctx context.Context, r event.Request) (event.Page, error) {
				if _, is := e.m.gossip.Load().Suspended()[id]; is {
					return event.Page{}, overlay.Errorf(overlay.Unavailable, "it is suspended")
				}
				return e.m.others.Journal(id).Events(ctx, r)
			},
		}
	}
	return out
}

// Events are those that this node has seen.
func (h holderOf) Events(ctx context.Context, r event.Request) (event.Page, error) {
	return h.m.membership.ownEvents(ctx, r)
}

// ClusterEvents are those of all nodes, where this one is a manager.
func (h holderOf) ClusterEvents(ctx context.Context, r event.Request) (event.Page, error) {
	if h.m.role.running() == nil {
		return event.Page{}, overlay.Errorf(overlay.Unavailable, "this node is no manager")
	}
	by := rpc.CallerOf(ctx)
	for {
		page, err := h.m.events.answer(ctx, r)
		all := len(page.Events)
		page.Events = tellable(page.Events, by.Role, h.m.facts().NodeName(by.Node))
		if err != nil || len(page.Events) > 0 || all == 0 {
			return page, err
		}
		r.After = page.Next
	}
}

// tellable are the events that a node may hear of: a worker nothing of another host that is not
// about networks.
func tellable(all []event.Event, role overlay.Role, name string) []event.Event {
	return slices.DeleteFunc(all, func(e event.Event) bool {
		ofHost := e.Kind == event.Kernel || e.Action == "refused"
		return ofHost && role != overlay.Manager && e.Node != name
	})
}

const (
	lookEvery = time.Second            // at what others say of themselves
	lookPause = 100 * time.Millisecond // between two looks, however much changes
)

// reporter tells what happens in the cluster, as this node sees it.
type reporter struct {
	m     *member
	story changes.Story
	now   changes.Look

	// when the services were looked at, and the revisions of gossip and of the facts then
	listed          time.Time
	revision, facts uint64
}

// run works until ctx ends.
func (r *reporter) run(ctx context.Context) error {
	for ctx.Err() == nil {
		r.look(ctx)
		for _, c := range r.story.Next(r.now) {
			report(r.m.log, c)
		}
		select {
		case <-time.After(lookPause):
		case <-ctx.Done():
		}
		newer, cancel := context.WithTimeout(ctx, lookEvery-lookPause)
		_ = r.m.watcher.Await(newer, func(f *overlay.Facts) bool { return f != r.now.Facts })
		cancel()
	}
	return nil
}

// look sees how the cluster is now.
func (r *reporter) look(ctx context.Context) {
	m, last, g := r.m, r.now, r.m.gossip.Load()
	r.now = changes.Look{
		At: time.Now(), Self: m.cred.Identity().Node, Facts: m.facts(), Peers: g.Peers(),
		Services: last.Services,
	}
	if from, beat := m.watcher.Source(); from != "" && beat.Led() {
		r.now.Leader = beat.Leader
	}
	manager := m.role.running()
	switch {
	case manager == nil:
		r.now.Services = nil
	case r.now.Facts.Services.Len() == 0:
		r.now.Services = []overlay.ServiceRow{}
	default:
		r.list(ctx, manager, g.Revision())
	}
}

// list looks at the services, where something has changed. That costs as much as there is behind
// them, so that it is not done for each change.
func (r *reporter) list(ctx context.Context, manager *cluster.Manager, revision uint64) {
	same := r.revision == revision && r.now.Facts.Revision == r.facts
	if r.now.At.Sub(r.listed) < lookEvery || same && r.now.Services != nil {
		return
	}
	r.now.Services, _ = manager.Services(ctx) // it can't fail
	r.listed, r.revision, r.facts = r.now.At, revision, r.now.Facts.Revision
}

// report writes a change down.
func report(log *slog.Logger, c changes.Change) {
	level, what := slog.LevelInfo, journal.Event(c.Event)
	if c.Bad {
		level = slog.LevelWarn
	}
	if c.Common {
		what = journal.Common(c.Event)
	}
	log.LogAttrs(context.Background(), level, c.Sentence, what)
}
