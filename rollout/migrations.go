package rollout

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/rollout/plan"
)

// This file waits for the jobs and the pre_start hooks that have outlived a rollout or its Compose process.

func (s *service) runsHook(ctx context.Context) (bool, error) {
	hooks, err := s.host.docker.list(ctx, composelabel.Project+"="+s.host.project.Name, composelabel.Service+"="+s.Name, composelabel.Hook)
	return slices.ContainsFunc(hooks, listedContainer.isRunning), err
}

func (s *service) awaitHooks(ctx context.Context) error {
	announce := sync.OnceFunc(func() { s.say("waiting for a pre_start hook to exit") })
	for {
		if isRunning, err := s.runsHook(ctx); !isRunning {
			return err
		}
		announce()
		if err := pause(ctx); err != nil {
			return err
		}
	}
}

// awaitMigrations keeps a working database from being replaced under a job or a hook of an earlier rollout.
func (s *service) awaitMigrations(ctx context.Context) error {
	if !s.isReplaced || !slices.ContainsFunc(s.before, func(c container) bool { return c.Ready }) {
		return nil
	}
	for _, dependent := range s.Dependents() {
		for _, d := range s.host.instances[dependent.Name] {
			if hadJob := d.wanted().IsJob && d.wasRunning(); !hadJob && !d.hadHook {
				continue
			}
			if err := cmp.Or(d.awaitHooks(ctx), d.awaitEarlierJob(ctx)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *service) awaitEarlierJob(ctx context.Context) error {
	if !s.wanted().IsJob {
		return nil
	}
	began := time.Now()
	for _, c := range s.before {
		announce := sync.OnceFunc(func() { s.say("waiting for %s", runningJob(c)) })
		for c.State == plan.Running {
			if time.Since(began) > s.host.Ready {
				return &timeoutError{runningJob(c), s.host.Ready}
			}
			announce()
			now, err := s.host.docker.inspect(ctx, c.ID)
			if err = cmp.Or(ignoreNotFound(err), pause(ctx)); err != nil {
				return err
			}
			c.State = now.State.Status
		}
	}
	return nil
}
