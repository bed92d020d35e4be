package dashboard

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/local"
)

// Limits of a snapshot.
const (
	snapshotTimeout = 4 * time.Second
	staleAfter      = 15 * time.Second // the age at which cached cluster state gets a warning
	maxEvents       = 200
)

// daemon is a Source that queries a node's daemon.
type daemon struct {
	*local.Client

	mu     sync.Mutex
	events []event.Event
	after  string // the cursor for the next events
	denied []flows.Flow
}

// FromDaemon returns a Source for what a node knows: the whole cluster on a manager, and otherwise
// the networks that the node participates in.
func FromDaemon(c *local.Client) Source { return &daemon{Client: c} }

// Snapshot requests all parts concurrently. The cluster state is required; traffic and events are
// optional.
func (d *daemon) Snapshot(ctx context.Context) (p Snapshot, err error) {
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { p.Traffic, _ = d.Traffic(ctx) })
	wg.Go(func() { p.Events = d.pollEvents(ctx) })
	state, err := d.Copy(ctx)
	if overlay.KindOf(err) == overlay.NotMember {
		state, err = d.standalone(ctx)
	}
	p.Paths = d.paths(ctx, state.Nodes)
	p.Denials = d.denials(ctx, state.Networks)
	wg.Wait()
	p.Nodes, p.Networks = state.Nodes, state.Networks
	p.Services, p.Endpoints = state.Services, state.Endpoints
	for _, n := range state.Nodes {
		if n.Self {
			p.Node, p.Role = n.Name, n.Role
		}
	}
	switch {
	case state.Age < 0:
		p.Missing = "No manager has been reachable since the daemon started. This page may be out of date."
	case state.Age > staleAfter:
		p.Missing = fmt.Sprintf("No manager has been reachable for %v. This page may be out of date.",
			state.Age.Round(time.Second))
	}
	return p, err
}

// standalone returns the state of a node that is not in a cluster.
func (d *daemon) standalone(ctx context.Context) (state overlay.Copy, err error) {
	status, err := d.Status(ctx)
	if err != nil {
		return state, err
	}
	state.Nodes = []overlay.NodeRow{{
		ID: "self", Name: status.Name, Status: "ready", Version: status.Version, Self: true,
	}}
	state.Endpoints = status.Endpoints
	for i := range state.Endpoints {
		state.Endpoints[i].Node = "self"
	}
	state.Networks, _ = d.Networks(ctx) // always returns an error about the missing cluster
	return state, nil
}

// pollEvents fetches new events and returns the most recent ones.
func (d *daemon) pollEvents(ctx context.Context) []event.Event {
	d.mu.Lock()
	defer d.mu.Unlock()
	for {
		r := event.Request{After: d.after, Since: time.Now().Add(-time.Hour)}
		got, err := d.Events(ctx, r)
		if err != nil || len(got.Events) == 0 {
			break
		}
		d.events = append(d.events, got.Events...)
		d.events = d.events[max(0, len(d.events)-maxEvents):]
		d.after = got.Next
	}
	return d.events[:len(d.events):len(d.events)]
}

// Doctor examines a node through the local daemon. A worker can examine only itself.
func (d *daemon) Doctor(ctx context.Context, id overlay.NodeID) (overlay.Diagnosis, error) {
	if status, err := d.Status(ctx); err != nil || !status.Member || status.Node == id {
		return d.Client.Doctor(ctx)
	}
	all, err := d.DoctorOf(ctx, string(id))
	if err != nil {
		return overlay.Diagnosis{}, err
	}
	return all[0], nil
}
