//go:build linux

package daemon

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// Events returns the cluster's events, as gathered by a manager. It returns only local events if r
// asks for that or no manager is reachable.
func (d *Daemon) Events(ctx context.Context, r event.Request) (event.Page, error) {
	m := d.membership.current()
	if r.Local || m == nil {
		return d.membership.localEvents(ctx, r)
	}

	ctx, cancel := context.WithTimeout(ctx, m.latency().Extend(eventsTimeout, rpc.RequestTrips))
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
	return ms.withNodeName(page), err
}

// eventsForGatherer is like localEvents, for a manager that merges the events of all nodes.
func (ms *membership) eventsForGatherer(ctx context.Context, r event.Request) (event.Page, error) {
	page, err := journal.FromLogger(ms.core.log).AnswerGatherer(ctx, r)
	return ms.withNodeName(page), err
}

// withNodeName names this node as the reporter of a page's events.
func (ms *membership) withNodeName(page event.Page) event.Page {
	name, _ := nodeName()
	if m := ms.current(); m != nil {
		name = m.state().NodeName(m.nodeID())
	}
	for i := range page.Events {
		page.Events[i].Node = name
	}
	return page
}

// clusterEvents provides the events of all nodes, which managers gather.
type clusterEvents struct {
	m        *member
	gatherer *journal.Gatherer
}

func newClusterEvents(m *member) *clusterEvents {
	e := &clusterEvents{m: m}
	readLocal := func(ctx context.Context, r event.Request) (event.Page, error) {
		return m.membership.eventsForGatherer(ctx, r)
	}
	e.gatherer = journal.NewGatherer(journal.Source{Read: readLocal}, e.sources)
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

	source, _ := e.m.watcher.Load().Source()
	if source == "" {
		return event.Page{}, overlay.Errorf(overlay.Unavailable, "no manager is reachable")
	}
	return e.m.peers.Journal(source).ClusterEvents(ctx, r)
}

// sources returns an event source for every other node. Those of unreachable nodes fail immediately.
func (e *clusterEvents) sources() map[overlay.NodeID]journal.Source {
	sources := map[overlay.NodeID]journal.Source{}
	for id, n := range e.m.state().Nodes {
		if id == e.m.nodeID() {
			continue
		}

		sources[id] = journal.Source{
			Name:    n.Name,
			Manager: n.Role == overlay.Manager,
			Read: func(ctx context.Context, r event.Request) (event.Page, error) {
				if _, suspended := e.m.gossip.Load().Suspended()[id]; suspended {
					return event.Page{}, overlay.Errorf(overlay.Unavailable, "node is unreachable")
				}
				return e.m.peers.Journal(id).Events(ctx, r)
			},
		}
	}
	return sources
}

// Events returns the events that this node has recorded.
func (h nodeService) Events(ctx context.Context, r event.Request) (event.Page, error) {
	return h.m.membership.eventsForGatherer(ctx, r)
}

// ClusterEvents returns the events of all nodes. It fails unless this node is a manager.
func (h nodeService) ClusterEvents(ctx context.Context, r event.Request) (event.Page, error) {
	if h.m.role.running() == nil {
		return event.Page{}, overlay.Errorf(overlay.Unavailable, "this node is not a manager")
	}

	caller := rpc.CallerOf(ctx)
	for {
		page, err := h.m.events.query(ctx, r)
		unfiltered := len(page.Events)
		page.Events = visibleEvents(page.Events, caller.Role, h.m.state().NodeName(caller.Node))
		if caller.Role != overlay.Manager {
			page.Events = withoutExcluded(page.Events, h.m.state(), caller.Node)
		}
		if err != nil || len(page.Events) > 0 || unfiltered == 0 {
			return page, err
		}

		// The caller may see none of this page, so continue with the next.
		r.After = page.Next
	}
}

// visibleEvents filters events for the requesting node. A worker does not see kernel repairs, data
// paths or refused requests on other hosts, or the users behind their changes.
func visibleEvents(events []event.Event, role overlay.Role, nodeName string) []event.Event {
	return slices.DeleteFunc(events, func(e event.Event) bool {
		if role == overlay.Manager {
			return false
		}
		if e.Kind == event.Audit {
			return e.Attributes["node"] != nodeName
		}
		isAboutHost := e.Kind == event.Kernel || e.Kind == event.Path || e.Action == "refused"
		return isAboutHost && e.Node != nodeName
	})
}

// withoutExcluded drops the events about other nodes' workloads in the networks whose policy excludes
// the node.
func withoutExcluded(events []event.Event, state *overlay.ClusterState, id overlay.NodeID) []event.Event {
	node := state.Nodes[id]
	excluded := map[string]bool{}
	for _, n := range state.All() {
		if !n.Policy.AdmitsNode(node) {
			excluded[n.Name] = true
		}
	}

	return slices.DeleteFunc(events, func(e event.Event) bool {
		isRemote := e.Kind == event.Backend || (e.Kind == event.Endpoint && e.Node != node.Name)
		return isRemote && excluded[e.Attributes["network"]]
	})
}
