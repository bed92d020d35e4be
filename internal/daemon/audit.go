//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/localuser"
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
