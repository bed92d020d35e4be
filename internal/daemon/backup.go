//go:build linux

package daemon

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Backup is the managers' state as their leader has it. Where none gives it, it is what the manager
// on this node has.
func (r router) Backup(ctx context.Context) (b overlay.Backup, err error) {
	m, err := r.d.membership.joined()
	if err != nil {
		return b, err
	}
	if row, member := m.self(); !member || row.Role != overlay.Manager {
		var names []string
		for _, n := range m.facts().Managers() {
			names = append(names, n.Name)
		}
		slices.Sort(names)
		return b, overlay.Errorf(overlay.Denied, "this node is a worker and lacks the managers' state; run `heddle backup` on a manager: %s", overlay.Several(names))
	}
	b, err = r.Client.Backup(ctx)
	switch overlay.KindOf(err) {
	case overlay.Unavailable, overlay.NotFound: // as an older leader says
		if manager := m.role.running(); manager != nil {
			return manager.BackupAlone()
		}
	}
	return b, err
}
