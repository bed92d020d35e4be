package rollout

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/rollout/plan"
)

// This file implements `restart: true` in depends_on.

// restartCauses returns the services whose replacement restarts this one: on its own host or, for a
// dependency that does not run there, on all others.
func (s *service) restartCauses() (causes []*service) {
	for name, dependency := range s.DependsOn {
		switch here := s.host.service(name); {
		case !dependency.Restart:
		case here != nil:
			causes = append(causes, here)
		default:
			causes = append(causes, s.host.instances[name]...)
		}
	}
	return causes
}

// needsRestart compares the times too, which finds a restart that an interrupted rollout did not get to.
func (s *service) needsRestart(c dockerContainer) bool {
	return slices.ContainsFunc(s.restartCauses(), func(cause *service) bool {
		isNewer := cause.oldestCreated().After(c.State.StartedAt)
		if cause.host != s.host && !cause.oldestCreated().IsZero() {
			const clockError = 3 * time.Second
			isNewer = cause.host.docker.since(cause.oldestCreated())+clockError < s.host.docker.since(c.State.StartedAt)
		}
		restartsNamespace := cause.plans(plan.Restart) && slices.Contains(cause.Sidecars(), s.Service)
		return cause.isReplaced || isNewer || restartsNamespace
	})
}

// oldestCreated returns the zero time if the service had no container before the rollout.
func (s *service) oldestCreated() (oldest time.Time) {
	for _, c := range s.before {
		if c.Placeholder == nil && (oldest.IsZero() || c.created.Before(oldest)) {
			oldest = c.created
		}
	}
	return oldest
}

// restart leaves the start to Compose, which runs the hooks.
func (s *service) restart(ctx context.Context, containers []plan.Container) error {
	if err := s.host.project.CheckUnchanged(ctx); err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx)
	l := launch{flags: []string{"--no-recreate"}, scale: s.Replicas(), anotherServes: s.hasSpare(ctx)}

	err := forEach(ctx, containers, s.stop)
	if err == nil {
		err = s.up(ctx, l)
	}
	if err != nil {
		for _, c := range containers { // a failed hook must not keep an unchanged service down
			_ = s.host.docker.start(ctx, c.ID)
		}
	}
	return err
}

// restartIfStale restarts a skipped service whose dependency has finished. It does not use Compose, because the
// containers may have the previous version. It spares one with sidecars, which would be cut off.
func (s *service) restartIfStale(ctx context.Context) error {
	s.host.mu.Lock()
	isStale := slices.ContainsFunc(s.restartCauses(), func(cause *service) bool { return cause.isReplaced && cause.isDone })
	s.host.mu.Unlock()
	if !isStale || s.wanted().IsJob || len(s.Sidecars()) > 0 {
		return nil
	}

	containers, err := s.observe(ctx)
	for _, c := range planned(containers) {
		if c.State != plan.Running || !has(planned(s.before), c.ID) {
			continue
		}
		s.say("restart %s", c.Name)
		if err := cmp.Or(s.stop(ctx, c), s.host.docker.start(ctx, c.ID)); err != nil {
			return err
		}
		s.runHooks(ctx, c, "post_start", s.PostStart)
	}
	return err
}
