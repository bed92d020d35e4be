package rollout

import (
	"cmp"
	"context"
	"errors"
	"slices"
)

// markRequestedChanges adds the changes that the command line asks for to those of the file.
func (h *host) markRequestedChanges(ctx context.Context, listed map[*service][]dockerContainer) error {
	var problems []error
	for _, s := range h.services {
		if h.isRollback {
			problems = append(problems, s.markRollback(ctx, listed[s]))
		}
		if h.forcesRecreation(s.Name, s.wanted().IsJob) {
			for _, c := range listed[s] {
				s.changes[c.ID] = cmp.Or(s.changes[c.ID], "--force-recreate")
			}
		}
	}
	return errors.Join(problems...)
}

// forcesRecreation spares a job that is not named, because a migration may not be safe to repeat.
func (o Options) forcesRecreation(name string, isJob bool) bool {
	return o.Recreate && (!isJob || slices.Contains(o.Services, name))
}
