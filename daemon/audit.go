//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/localuser"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// auditRecovery records who has replaced the cluster state by a restore or a recovery. Neither is an
// entry of the Raft log, so no manager records it like other changes.
func (ms *membership) auditRecovery(ctx context.Context, operation string) {
	m := ms.current()
	if m == nil || m.state() == nil {
		return
	}

	current := m.state()
	journal.FromLogger(ms.core.log).Add(cluster.AuditEvent(state.Change{
		Time:      time.Now(),
		Operation: operation,
		Revision:  current.Revision,
		Node:      current.NodeName(m.nodeID()),
		User:      localuser.Of(ctx),
	}))
}

// saveAuditEvent writes an audit event to the store.
func (c *core) saveAuditEvent(e event.Event) {
	if err := c.store.SaveAuditEvent(e); err != nil {
		c.log.Warn("failed to save an audit event; a restart loses it until the disk is writable again", "err", err)
	}
}

// restoreAuditEvents reads the saved audit events. It must run after the store is unlocked, and before
// Raft replays its log.
func (c *core) restoreAuditEvents() {
	saved, err := c.store.LoadAuditEvents()
	if err != nil {
		c.log.Error("failed to read the saved audit events; check the disk", "err", err)
	}
	journal.FromLogger(c.log).RestoreAudit(saved)
}
