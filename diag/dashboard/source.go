package dashboard

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/problem"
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
	cursor string // where the next events start

	flowsMu sync.Mutex
	log     flows.Report
	denials []flows.Flow
}

// FromDaemon returns a Source for what a node knows: the whole cluster on a manager, and otherwise
// the networks that the node participates in.
func FromDaemon(c *local.Client) Source { return &daemon{Client: c} }

// Snapshot requests all parts concurrently. The cluster state is required; traffic, events and
// paths are optional.
func (d *daemon) Snapshot(ctx context.Context) (s Snapshot, err error) {
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()

	var wg sync.WaitGroup
	var reports []problem.NodeReport
	wg.Go(func() { s.Traffic, _ = d.Traffic(ctx) })
	wg.Go(func() { s.Events = d.pollEvents(ctx) })
	wg.Go(func() { s.Paths = d.paths(ctx) })
	wg.Go(func() { s.Problems, reports = d.pollProblems(ctx) })

	state, err := d.Copy(ctx)
	if overlay.KindOf(err) == overlay.NotMember {
		state, err = d.standalone(ctx)
	}
	s.Flows, s.Denials = d.pollFlows(ctx, state.Networks)
	wg.Wait()

	s.At = time.Now()
	s.Nodes = state.Nodes
	s.Unchecked = unchecked(state.Nodes, reports)
	s.Networks = state.Networks
	s.Services = state.Services
	s.Endpoints = state.Endpoints
	s.Missing = staleWarning(state.Age)
	for _, n := range state.Nodes {
		if n.Self {
			s.Node, s.Role = n.Name, n.Role
		}
	}
	return s, err
}

// staleWarning returns a warning if the last contact with a manager was too long ago, or else "".
func staleWarning(age time.Duration) string {
	switch {
	case age < 0:
		return "No manager has been reachable since the daemon started. This page may be out of date."
	case age > staleAfter:
		return fmt.Sprintf("No manager has been reachable for %v. This page may be out of date.", age.Round(time.Second))
	}
	return ""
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
		r := event.Request{After: d.cursor, Since: time.Now().Add(-time.Hour)}
		page, err := d.Events(ctx, r)
		if err != nil || len(page.Events) == 0 {
			break
		}
		d.events = append(d.events, page.Events...)
		d.events = d.events[max(0, len(d.events)-maxEvents):]
		d.cursor = page.Next
	}
	return slices.Clip(d.events)
}

// Doctor examines a node through the local daemon. A worker can examine only itself.
func (d *daemon) Doctor(ctx context.Context, id overlay.NodeID) (overlay.Diagnosis, error) {
	status, err := d.Status(ctx)
	if err != nil || !status.Member || status.Node == id {
		return d.Client.Doctor(ctx)
	}

	all, err := d.DoctorOf(ctx, string(id))
	if err != nil {
		return overlay.Diagnosis{}, err
	}
	return all[0], nil
}
