//go:build linux

package daemon

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/hook"
	"github.com/heddle-net/heddle/overlay/maintenance"
)

// RunHook implements local.HookRunner.
func (d *Daemon) RunHook(ctx context.Context, name string) (overlay.HookRun, error) {
	m, err := d.membership.joined()
	if err != nil {
		return overlay.HookRun{}, err
	}
	manager := m.role.running()
	if manager == nil {
		return overlay.HookRun{}, overlay.Errorf(overlay.Denied,
			"cannot run a hook on %s, which runs no manager; run this command on a manager: %s", d.name(), managersAmong(m.nodeRows()))
	}
	return manager.Hooks().Try(ctx, name)
}

// withHooks adds the hooks to the progress of a drain or activation. A node without their labels needs no leader.
func (m *member) withHooks(ctx context.Context, self overlay.Node, progress overlay.Maintenance) overlay.Maintenance {
	if values, _ := hook.Labels(self.Labels); len(values) == 0 {
		return progress
	}
	nodes, _ := calls.Client{Send: m.client.Do}.Nodes(ctx) // without them, the leader is pending
	return maintenance.WithHooks(progress, hook.Wait(self, nodes))
}
