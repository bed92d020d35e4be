package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/plan"
	"github.com/heddle-net/heddle/rollout/stack"
)

// deploy updates each service on each host as soon as plan.Schedule allows.
func (r *rollout) deploy(ctx context.Context) error {
	var placed []plan.Placed
	for _, s := range r.project.Selected {
		if instances := r.instances[s.Name]; len(instances) > 0 {
			placed = append(placed, placedFrom(instances))
		}
	}
	waits := plan.Schedule(placed, !r.fileNamesHosts)

	succeeds := map[plan.Task]func() bool{}
	for _, s := range r.services() {
		succeeds[s.task()] = sync.OnceValue(func() bool {
			mayBegin := true
			for earlier, isRequired := range waits[s.task()] {
				mayBegin = (succeeds[earlier]() || !isRequired) && mayBegin
			}
			return s.runTask(ctx, mayBegin)
		})
	}
	var running sync.WaitGroup
	for _, run := range succeeds {
		running.Go(func() { run() })
	}
	running.Wait()
	return r.outcome()
}

func (s *service) task() plan.Task { return plan.Task{Service: s.Name, Host: s.host.address.String()} }

func placedFrom(instances []*service) plan.Placed {
	first := instances[0]
	p := plan.Placed{Name: first.Name, Image: first.ImageKey(), DependsOn: map[string]bool{}, IsNew: true}
	for name, dependency := range first.DependsOn {
		p.DependsOn[name] = dependency.Required
	}
	if parents := first.Parents(); len(parents) > 0 {
		p.Parent = parents[0].Name
	}

	for _, s := range instances {
		// A health check may need what a set-up container does.
		isSetUp := s.wanted().MayExit && len(s.before) > 0 && !s.wasRunning()
		p.Hosts = append(p.Hosts, s.task().Host)
		p.IsNew = p.IsNew && len(s.before) == 0
		p.Tests = p.Tests || len(s.steps) > 0 && first.hasCheck() && (s.isReplaced || s.wasMidway || s.creates())
		p.Follows = p.Follows || s.creates() && !first.hasCheck() && !isSetUp && p.Parent == ""
	}
	return p
}

// runTask updates the service or, if it must be skipped, repairs it. It reports whether it is up to date.
func (s *service) runTask(ctx context.Context, mayBegin bool) bool {
	if !mayBegin || ctx.Err() != nil || !s.begin() {
		ctx = context.WithoutCancel(ctx)
		s.failure = cmp.Or(s.repair(ctx), s.restartIfStale(ctx), s.deployErr)
		return false
	}

	err := s.deploy(ctx)
	if _, isOwnFault := errors.AsType[*ContainerError](err); isOwnFault && s.IsOptional() && !s.isReplaced && !s.wasMidway && !s.creates() {
		s.say("warning: %v; it is unchanged, and no service requires it", err)
		err = nil
	}
	s.end(err)
	if err != nil && len(s.Parents()) > 0 { // it may have failed before it left its parent's old namespace
		if err := s.repair(context.WithoutCancel(ctx)); err != nil {
			s.say("warning: %v", err)
		}
	}
	return err == nil
}

// begin reports false after a failure on another host, or of the service's image.
func (s *service) begin() bool {
	r := s.host.rollout
	r.mu.Lock()
	defer r.mu.Unlock()
	hasStopped := r.failedHost != nil && r.failedHost != s.host
	s.isUpdating = !hasStopped && (!r.rejected[s.ImageKey()] || !s.creates())
	return s.isUpdating
}

func (s *service) end(err error) {
	r := s.host.rollout
	r.mu.Lock()
	defer r.mu.Unlock()
	s.isUpdating, s.isDone, s.failure = false, err == nil, err
	if err == nil {
		return
	}
	r.failedHost = cmp.Or(r.failedHost, s.host)
	if (s.creates() || s.isReplaced) && !errors.Is(err, errStillRunning) {
		r.rejected[s.ImageKey()] = true
	}
}

// outcome returns the failures, followed by the services that were updated nevertheless.
func (r *rollout) outcome() error {
	var failures []error
	var finished []string
	isComplete := true
	for _, s := range r.services() {
		isComplete = isComplete && s.isDone
		if s.failure != nil {
			failures = append(failures, s.wrap(s.failure))
		} else if s.isDone && (s.creates() || s.isReplaced) {
			finished = append(finished, s.Name+" on "+s.host.name())
		}
	}

	if !isComplete && len(failures) == 0 {
		failures = append(failures, errInterrupted)
	}
	if !isComplete && len(finished) > 0 {
		failures = append(failures, fmt.Errorf("these services have finished, and keep the new version: %s", overlay.Several(finished)))
	}
	return errors.Join(failures...)
}

// startSidecars works on services whose own tasks are waiting for this one, and report the failures.
func (s *service) startSidecars(ctx context.Context, isUndo bool) {
	for _, sidecar := range s.host.services {
		switch {
		case sidecar.NetworkMode != "service:"+s.Name:
		case isUndo || len(sidecar.DependsOn) > 1: // its new version must wait for the others
			_ = sidecar.repair(context.WithoutCancel(ctx))
		default:
			_ = sidecar.deploy(ctx)
		}
	}
}

func (s *service) deploy(ctx context.Context) error {
	s.deployOnce.Do(func() { s.deployErr = s.runUpdate(ctx) })
	return s.deployErr
}

func (s *service) runUpdate(ctx context.Context) error {
	if err := cmp.Or(s.awaitHooks(ctx), s.awaitMigrations(ctx)); err != nil {
		return err
	}
	containers, err := s.list(ctx, s.Name)
	if err != nil {
		return err
	}
	for _, c := range containers {
		if _, wasCompared := s.changes[c.ID]; !wasCompared && !c.isPlaceholder() {
			return fmt.Errorf("%s was created during the rollout; check that nothing else manages this project, and run the command again", c.Name)
		}
	}

	u := s.newUpdate()
	u.beforeUndo = func(ctx context.Context) error { return s.reach(ctx, stack.Pending) }
	if err := s.reach(ctx, stack.Begun); err != nil {
		return err
	}
	if err := u.run(ctx); err != nil {
		return err
	}
	if s.creates() {
		s.noteListeners(ctx)
	}
	return s.reach(context.WithoutCancel(ctx), stack.Serving)
}

func (s *service) newUpdate() *update {
	return &update{Timeouts: s.host.Timeouts, wanted: s.wanted(), engine: s, heddle: s.host.drains, say: s.say}
}
