package rpc

import (
	"context"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// eventSource is a node with an event log.
type eventSource struct{ fakeNode }

func (eventSource) Events(_ context.Context, r event.Request) (event.Page, error) {
	return event.Page{Next: "node " + r.After}, nil
}

func (eventSource) ClusterEvents(_ context.Context, r event.Request) (event.Page, error) {
	return event.Page{Next: "cluster " + r.Since.String()}, nil
}

// Any member may read the cluster's events, but only managers may read a node's.
func TestEventAuthorization(t *testing.T) {
	c := newCluster(t)
	w := c.node(overlay.Worker)
	at := serveHandler(t, HandlerConfig{Credentials: w, LocalNode: eventSource{}})
	since := time.Unix(1, 0).UTC()
	for role, want := range map[overlay.Role]overlay.Kind{overlay.Manager: "", overlay.Worker: overlay.Denied} {
		asks := NewNodeClient(c.node(role), nil, at)
		of := asks.Journal(w.Identity().Node)
		page, err := of.Events(t.Context(), event.Request{After: "x"})
		if (err == nil) != (want == "") || err != nil && overlay.KindOf(err) != want || err == nil && page.Next != "node x" {
			t.Errorf("a %s reads a node's events: %+v, %v", role, page, err)
		}
		page, err = of.ClusterEvents(t.Context(), event.Request{Since: since})
		if err != nil || page.Next != "cluster "+since.String() {
			t.Errorf("a %s reads the cluster's events: %+v, %v", role, page, err)
		}
		asks.Close()
	}
}
