package cluster

import (
	"cmp"
	"context"
	"maps"
	"strconv"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/localuser"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// authorOf returns the author to store with a command. It returns nil for the lease maintenance that
// daemons do on their own, which in a large cluster would displace all other events.
func (c *consensus) authorOf(ctx context.Context, cmd state.Command) *state.Author {
	author := &state.Author{
		Node: cmp.Or(rpc.CallerOf(ctx).Node, c.Self),
		User: localuser.Of(ctx),
		Time: c.Now().UTC(),
	}

	switch cmd.(type) {
	case state.Join:
		author.Node = "" // the node is not a member yet
	case state.GrantLease, state.ReleaseAddresses:
		if author.Name == "" {
			return nil
		}
	}
	return author
}

// recordChanges makes each change of the state an event of this manager.
func (c *consensus) recordChanges() {
	if j := journal.FromLogger(c.Log); j != nil {
		c.state.OnChange(func(change state.Change) { j.Add(AuditEvent(change)) })
	}
}

// AuditEvent returns the event that reports a change.
func AuditEvent(c state.Change) event.Event {
	attributes := map[string]string{
		"operation": c.Operation,
		"node":      c.Node,
		"user":      c.Name,
		"login":     c.Login,
		"network":   c.Object.Network,
		"revision":  strconv.FormatUint(c.Revision, 10),
	}
	maps.DeleteFunc(attributes, func(_, value string) bool { return value == "" })

	return event.Event{
		Time:       c.Time,
		Kind:       event.Audit,
		Action:     "committed",
		ID:         c.Object.ID,
		Name:       c.Object.Name,
		Attributes: attributes,
		Scope:      overlay.ScopeCluster,
	}
}
