package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/event"
)

// Journals gives access to a node's event log.
type Journals interface {
	// Events returns the node's own events.
	Events(context.Context, event.Request) (event.Page, error)
	// ClusterEvents returns the events of all nodes. Only managers have them.
	ClusterEvents(context.Context, event.Request) (event.Page, error)
}

var (
	events = calls.On(calls.Operator, calls.Here, "POST /v1/node/events", // level 8
		"Returns the node's events.", calls.With(Journals.Events))
	clusterEvents = calls.On(calls.Member, calls.Here, "POST /v1/cluster/events", // level 8
		"Returns the events of all nodes.", calls.With(Journals.ClusterEvents))
)

func journalRoutes(j Journals) []calls.Served {
	return []calls.Served{events.By(j), clusterEvents.By(j)}
}

// Journal returns another node's event log. Each call takes at most ReadTimeout.
func (c *NodeClient) Journal(node overlay.NodeID) Journals {
	return remoteJournal{calls.Client{Send: c.limitedSender(maxInspectResponse, node)}}
}

type remoteJournal struct{ calls.Client }

func (j remoteJournal) Events(ctx context.Context, r event.Request) (event.Page, error) {
	return j.ask(ctx, events, r)
}

func (j remoteJournal) ClusterEvents(ctx context.Context, r event.Request) (event.Page, error) {
	return j.ask(ctx, clusterEvents, r)
}

func (j remoteJournal) ask(
	ctx context.Context, route *calls.Call[Journals, event.Request, event.Page], r event.Request,
) (event.Page, error) {
	ctx, cancel := context.WithTimeout(ctx, ReadTimeout)
	defer cancel()
	return route.Ask(ctx, j.Client, calls.To{}, r)
}
