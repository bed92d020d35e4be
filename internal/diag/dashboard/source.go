package dashboard

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/local"
)

// Bounds of what a picture waits for, and shows.
const (
	patience   = 4 * time.Second
	old        = 15 * time.Second // from when on what a node holds of the cluster is called old
	mostEvents = 200
)

// daemon is the Source at a node's daemon.
type daemon struct {
	*local.Client

	mu     sync.Mutex
	events []event.Event
	after  string // the events that came later than those
}

// FromDaemon has the page show what a node knows: on a manager all of the cluster, elsewhere the
// networks that the node takes part in.
func FromDaemon(c *local.Client) Source { return &daemon{Client: c} }

// Picture asks for all parts at the same time. The cluster must be known, the others may be
// missing.
func (d *daemon) Picture(ctx context.Context) (p Picture, err error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var beside sync.WaitGroup
	beside.Go(func() { p.Traffic, _ = d.Traffic(ctx) })
	beside.Go(func() { p.Events = d.follow(ctx) })
	held, err := d.Copy(ctx)
	if overlay.KindOf(err) == overlay.NotMember {
		held, err = d.alone(ctx)
	}
	beside.Wait()
	p.Nodes, p.Networks = held.Nodes, held.Networks
	p.Services, p.Endpoints = held.Services, held.Endpoints
	for _, n := range held.Nodes {
		if n.Self {
			p.Node, p.Role = n.Name, n.Role
		}
	}
	switch {
	case held.Age < 0:
		p.Missing = "No manager has answered since the daemon's start: what follows may be old."
	case held.Age > old:
		p.Missing = fmt.Sprintf("No manager has answered for %v: what follows may be old.",
			held.Age.Round(time.Second))
	}
	return p, err
}

// alone is what a node has that is in no cluster.
func (d *daemon) alone(ctx context.Context) (held overlay.Copy, err error) {
	said, err := d.Status(ctx)
	if err != nil {
		return held, err
	}
	held.Nodes = []overlay.NodeRow{{
		ID: "self", Name: said.Name, Status: "ready", Version: said.Version, Self: true,
	}}
	held.Endpoints = said.Endpoints
	for i := range held.Endpoints {
		held.Endpoints[i].Node = "self"
	}
	held.Networks, _ = d.Networks(ctx) // it says each time that there is no cluster
	return held, nil
}

// follow adds the events that came since.
func (d *daemon) follow(ctx context.Context) []event.Event {
	d.mu.Lock()
	defer d.mu.Unlock()
	for {
		r := event.Request{After: d.after, Since: time.Now().Add(-time.Hour)}
		got, err := d.Events(ctx, r)
		if err != nil || len(got.Events) == 0 {
			break
		}
		d.events = append(d.events, got.Events...)
		d.events = d.events[max(0, len(d.events)-mostEvents):]
		d.after = got.Next
	}
	return d.events[:len(d.events):len(d.events)]
}

// Doctor has a node examined by the one that is asked. A worker examines itself alone.
func (d *daemon) Doctor(ctx context.Context, id overlay.NodeID) (overlay.Diagnosis, error) {
	if said, err := d.Status(ctx); err != nil || !said.Member || said.Node == id {
		return d.Client.Doctor(ctx)
	}
	all, err := d.DoctorOf(ctx, string(id))
	if err != nil {
		return overlay.Diagnosis{}, err
	}
	return all[0], nil
}
