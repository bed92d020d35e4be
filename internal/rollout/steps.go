package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/internal/rollout/plan"
	"github.com/heddle-net/heddle/overlay"
)

// workloads is the part of heddle's API that the steps use.
type workloads interface {
	DrainWorkload(context.Context, overlay.WorkloadRef) (overlay.WorkloadProgress, error)
	ActivateWorkload(context.Context, overlay.WorkloadRef) (overlay.WorkloadProgress, error)
}

// engine controls the containers of one service on one host.
type engine interface {
	observe(context.Context) ([]container, error)
	// start scales the service up. oneServes says that a container on this host is in service.
	start(ctx context.Context, total int, oneServes bool) error
	// recreate replaces containers in place. Even if it fails, it may return a function that brings them back.
	recreate(context.Context, []plan.Container) (restore func(context.Context) error, err error)
	remove(context.Context, []plan.Container) error
	logs(ctx context.Context, id string) string
}

// container is a container as Docker and heddle report it.
type container struct {
	plan.Container
	image    string
	restarts int
	hasCheck bool
	waitsFor string                    // if it is not ready yet
	failure  string                    // if it is not going to be
	heddle   *overlay.WorkloadProgress // nil if heddle does not know it
}

func planned(containers []container) (all []plan.Container) {
	for _, c := range containers {
		all = append(all, c.Container)
	}
	return all
}

func has(containers []plan.Container, id string) bool {
	return slices.ContainsFunc(containers, func(c plan.Container) bool { return c.ID == id })
}

const (
	pollInterval     = 250 * time.Millisecond
	progressInterval = 5 * time.Second
	// defaultMonitor is how long a container without a health check must stay up, as in Swarm.
	defaultMonitor = 5 * time.Second
)

// update is the rollout of one service on one host.
type update struct {
	Timeouts
	wanted plan.Service
	engine engine
	heddle workloads
	say    func(format string, args ...any)

	before   []container
	admitted []plan.Container
	restore  func(context.Context) error
}

// run plans and performs the steps. It undoes them if one fails before the old containers are removed.
func (u *update) run(ctx context.Context) (err error) {
	if u.before, err = u.engine.observe(ctx); err != nil {
		return err
	}
	steps, err := plan.Steps(u.wanted, planned(u.before))
	if err != nil {
		return err
	}
	if len(steps) == 0 {
		u.say("unchanged")
		return nil
	}

	for _, step := range steps {
		u.say("%s", describe(step, u.before))
		err := u.perform(ctx, step)
		if err == nil {
			continue
		}
		if ctx.Err() != nil {
			err = errInterrupted
		}
		if step.Action == plan.Remove {
			return fmt.Errorf("%w; run the command again to finish", err)
		}
		if undoErr := u.undo(context.WithoutCancel(ctx)); undoErr != nil {
			return fmt.Errorf("%w; failed to undo the rollout: %v; run the command again with this file or the previous one", err, undoErr)
		}
		return err
	}
	u.say("done")
	return nil
}

// describe adds the reason to a step that replaces containers.
func describe(step plan.Step, containers []container) string {
	i := slices.IndexFunc(containers, func(c container) bool { return c.Change != "" })
	if i >= 0 && (step.Action == plan.Start || step.Action == plan.Recreate) {
		return fmt.Sprintf("%s (%s)", step, containers[i].Change)
	}
	return step.String()
}

func (u *update) perform(ctx context.Context, step plan.Step) (err error) {
	switch step.Action {
	case plan.Start:
		now, err := u.engine.observe(ctx)
		if err != nil {
			return err
		}
		oneServes := slices.ContainsFunc(now, func(c container) bool { return c.Ready && !c.Drained })
		return u.engine.start(ctx, len(now)+step.Add, oneServes)
	case plan.Recreate:
		u.restore, err = u.engine.recreate(ctx, step.Containers)
		return err
	case plan.Admit:
		return u.admit(ctx, step.Containers)
	case plan.Drain:
		return u.drain(ctx, step.Containers)
	}
	return u.engine.remove(ctx, step.Containers)
}

// admit waits until the kept and the new containers are ready, and every node sends them connections.
func (u *update) admit(ctx context.Context, kept []plan.Container) error {
	now, err := u.engine.observe(ctx)
	if err != nil {
		return err
	}
	var monitor time.Duration
	for _, c := range now {
		if has(kept, c.ID) || !has(planned(u.before), c.ID) {
			u.admitted = append(u.admitted, c.Container)
			monitor = max(monitor, u.monitorOf(c))
		}
	}
	if len(u.admitted) != u.wanted.Replicas {
		return fmt.Errorf("found %d new containers instead of %d; check that nothing else manages this project", len(u.admitted), u.wanted.Replicas)
	}

	readySince := time.Now()
	err = u.await(ctx, duration.Sum(u.Ready, monitor), u.admitted, func(c container) string {
		switch {
		case u.hasCompleted(c):
			return ""
		case u.wanted.IsJob:
			return c.Name + " to exit"
		case !c.Ready:
			readySince = time.Now()
			return c.waitsFor
		case time.Since(readySince) < monitor:
			return fmt.Sprintf("%s to stay up for %s", c.Name, monitor)
		}
		return ""
	})
	if err != nil {
		return err
	}
	return u.activate(ctx, u.admitted)
}

func (u *update) monitorOf(c container) time.Duration {
	switch {
	case u.wanted.Monitor != nil:
		return *u.wanted.Monitor
	case c.hasCheck:
		return 0
	}
	return defaultMonitor
}

// hasCompleted reports whether a container is a job that has succeeded. One that replaces a server is not.
func (u *update) hasCompleted(c container) bool {
	replacesServer := slices.ContainsFunc(u.before, func(old container) bool { return old.ID != c.ID && old.State == plan.Running })
	mayExit := u.wanted.IsJob || (u.wanted.MayExit && !replacesServer)
	return mayExit && c.State == plan.Exited && c.ExitCode == 0
}

func (u *update) activate(ctx context.Context, containers []plan.Container) error {
	for _, c := range containers {
		if _, err := u.heddle.ActivateWorkload(ctx, overlay.WorkloadRef{Name: c.ID}); ignoreNotFound(err) != nil {
			return err
		}
	}
	return u.await(ctx, u.Ready, containers, awaitedNodes)
}

func awaitedNodes(c container) string {
	if c.heddle == nil || c.heddle.Applied {
		return ""
	}
	return cmp.Or(overlay.Several(c.heddle.Silent), "the other nodes") + " to apply the state of " + c.Name
}

// drain takes containers out of service, and gives their busy connections time to finish.
func (u *update) drain(ctx context.Context, containers []plan.Container) error {
	for _, c := range containers {
		progress, err := u.heddle.DrainWorkload(ctx, overlay.WorkloadRef{Name: c.ID})
		if ignoreNotFound(err) != nil {
			return err
		}
		// Without a successor, it is no surprise that nothing takes over.
		if len(u.admitted) > 0 && len(progress.Warnings) > 0 {
			u.say("warning: %s", strings.Join(progress.Warnings, "; "))
		}
	}
	err := u.await(ctx, u.Ready, containers, func(c container) string {
		if c.heddle == nil || c.heddle.Settled || !c.Drained { // a restart ends a drain
			return ""
		}
		return cmp.Or(awaitedNodes(c), "cached DNS answers to expire")
	})
	if err != nil {
		return err
	}

	err = u.await(ctx, u.Drain, containers, busyClients)
	if timeout, ok := errors.AsType[*timeoutError](err); ok {
		u.say("no longer waiting for %s; the server's own shutdown will end them", timeout.pending)
		return nil
	}
	return err
}

func busyClients(c container) string {
	if c.heddle == nil || c.heddle.Busy == 0 {
		return ""
	}
	var clients []string
	for _, conn := range c.heddle.Connections {
		if !conn.Idle {
			clients = append(clients, conn.Client)
		}
	}
	slices.Sort(clients)
	return fmt.Sprintf("connections to %s from %s", c.Name, overlay.Several(slices.Compact(clients)))
}

type timeoutError struct {
	pending string
	after   time.Duration
}

func (e *timeoutError) Error() string {
	return fmt.Sprintf("timed out after %s waiting for %s; if it needs longer, raise --timeout", e.after, e.pending)
}

// await polls until pendingFor is empty for all of containers. It fails as soon as an admitted one does.
func (u *update) await(ctx context.Context, timeout time.Duration, containers []plan.Container, pendingFor func(container) string) error {
	began := time.Now()
	shown, shownAt := "", began
	for {
		now, err := u.engine.observe(ctx)
		if err != nil {
			return err
		}
		if err := u.checkAdmitted(ctx, now); err != nil {
			return err
		}

		i := slices.IndexFunc(now, func(c container) bool { return has(containers, c.ID) && pendingFor(c) != "" })
		if i < 0 {
			return nil
		}
		pending := pendingFor(now[i])
		if time.Since(began) >= timeout {
			return u.blame(ctx, now[i], &timeoutError{pending, timeout})
		}
		if pending != shown && time.Since(shownAt) > progressInterval {
			u.say("waiting for %s", pending)
			shown, shownAt = pending, time.Now()
		}
		if err := pause(ctx); err != nil {
			return err
		}
	}
}

func pause(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(pollInterval):
		return nil
	}
}

func (u *update) checkAdmitted(ctx context.Context, now []container) error {
	earlierRestarts := map[string]int{}
	for _, c := range u.before {
		earlierRestarts[c.ID] = c.restarts
	}

	for _, admitted := range u.admitted {
		i := slices.IndexFunc(now, func(c container) bool { return c.ID == admitted.ID })
		if i < 0 {
			return fmt.Errorf("%s was removed during the rollout; check that nothing else manages this project", admitted.Name)
		}

		switch c := now[i]; {
		case u.hasCompleted(c), u.wanted.IsJob && c.State != plan.Exited:
		case c.failure != "":
			return u.blame(ctx, c, errors.New(c.failure))
		case c.restarts > earlierRestarts[c.ID]:
			return u.blame(ctx, c, fmt.Errorf("%s exited and was restarted", c.Name))
		}
	}
	return nil
}

// ContainerError is the failure of a new container.
type ContainerError struct {
	error
	Name string
	Log  string // its last lines, which may contain control characters
}

func (u *update) blame(ctx context.Context, c container, err error) error {
	if !has(u.admitted, c.ID) {
		return err
	}
	return &ContainerError{err, c.Name, u.engine.logs(ctx, c.ID)}
}

// undo returns the old containers to service, and removes the new ones.
func (u *update) undo(ctx context.Context) error {
	u.admitted = nil
	now, err := u.engine.observe(ctx)
	if err != nil {
		return err
	}
	activate, remove := plan.Undo(planned(u.before), planned(now))

	if len(activate) > 0 {
		u.say("undo: activate %s", plan.Names(activate))
		if err := u.activate(ctx, activate); err != nil {
			return err
		}
	}
	if len(remove) > 0 {
		u.say("undo: remove %s", plan.Names(remove))
		if err := u.drain(ctx, remove); err != nil {
			u.say("warning: %v", err) // keeping a broken version would be worse
		}
		if err := u.engine.remove(ctx, remove); err != nil {
			return err
		}
	}
	if u.restore == nil {
		return nil
	}

	u.say("undo: restore the previous containers")
	if err := u.restore(ctx); err != nil {
		return err
	}
	if now, err = u.engine.observe(ctx); err != nil {
		return err
	}
	return u.await(ctx, u.Ready, planned(now), func(c container) string { return c.waitsFor })
}
