package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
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
	// keep creates placeholders, recreate replaces their originals or successors, and restore brings the originals back.
	keep(context.Context, []plan.Container) error
	recreate(context.Context, []plan.Container) error
	restore(ctx context.Context, placeholders []plan.Container) error
	restart(context.Context, []plan.Container) error
	// startSidecars starts the containers in the service's network namespace ahead of their turn.
	startSidecars(ctx context.Context, isUndo bool)
	// hasSpare reports whether something else takes over from all containers on this host.
	hasSpare(context.Context) bool
	remove(context.Context, []plan.Container) error
	logs(ctx context.Context, id string) string
}

// container is a container as Docker and heddle report it.
type container struct {
	plan.Container
	image, imageID, hash string
	files                string // from which Compose has created it
	created              time.Time
	mounts               []dockerMount
	isDeadEnd            bool // it is a placeholder whose original cannot be restored

	restarts int
	hasCheck bool
	waitsFor string                    // if it is not ready yet
	failure  string                    // if it is not going to be
	heddle   *overlay.WorkloadProgress // nil if heddle does not know it
}

// isServer reports whether the container runs, or stands for one that did.
func (c container) isServer() bool {
	return c.State == plan.Running || c.Placeholder != nil && c.Placeholder.WasRunning
}

// monitor returns how long the container must stay up.
func (c container) monitor(wanted plan.Service) time.Duration {
	switch {
	case wanted.Monitor != nil:
		return *wanted.Monitor
	case c.hasCheck:
		return 0
	}
	return defaultMonitor
}

func (c container) isProven(wanted plan.Service, uptime time.Duration) bool {
	if wanted.IsJob {
		return c.State == plan.Exited && c.ExitCode == 0
	}
	return c.Ready && uptime >= c.monitor(wanted)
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
	// firstStartRestarts is how often a container without a predecessor may fail, as while its database starts.
	// With Docker's growing delays, they take about a minute.
	firstStartRestarts = 9
)

// update is the rollout of one service on one host.
type update struct {
	Timeouts
	wanted plan.Service
	engine engine
	heddle workloads
	say    func(format string, args ...any)
	// beforeUndo, if set, restores what the old containers need in order to be ready.
	beforeUndo func(context.Context) error

	before       []container
	admitted     []plan.Container
	hasRecreated bool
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
		if step.Action == plan.Remove || step.Action == plan.Discard {
			return fmt.Errorf("%w; run the command again to finish", err)
		}
		return u.giveUp(context.WithoutCancel(ctx), err)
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

func (u *update) perform(ctx context.Context, step plan.Step) error {
	switch step.Action {
	case plan.Start:
		now, err := u.engine.observe(ctx)
		if err != nil {
			return err
		}
		oneServes := slices.ContainsFunc(now, func(c container) bool { return c.Ready && !c.Drained })
		return u.engine.start(ctx, len(now)+step.Add, oneServes)
	case plan.Keep:
		return u.engine.keep(ctx, step.Containers)
	case plan.Recreate:
		u.hasRecreated = true
		return u.engine.recreate(ctx, step.Containers)
	case plan.Restart:
		return u.engine.restart(ctx, step.Containers)
	case plan.Finish:
		return u.await(ctx, u.Ready, step.Containers, runningJob)
	case plan.Discard:
		now, err := u.engine.observe(ctx)
		placeholders, _ := plan.Separate(planned(now))
		return cmp.Or(err, u.engine.remove(ctx, placeholders))
	case plan.Admit:
		return u.admit(ctx, step.Containers)
	case plan.Drain:
		if !u.anotherServes(ctx, step.Containers) {
			return u.finishBusy(ctx, step.Containers)
		}
		return u.drain(ctx, step.Containers)
	}
	return u.engine.remove(ctx, step.Containers)
}

func runningJob(c container) string {
	if c.State != plan.Running {
		return ""
	}
	return c.Name + " to exit"
}

// admit waits until the kept and the new containers are ready, and every node sends them connections.
func (u *update) admit(ctx context.Context, kept []plan.Container) error {
	now, err := u.engine.observe(ctx)
	if err != nil {
		return err
	}
	u.admitted = nil
	var monitor time.Duration
	for _, c := range now {
		if has(kept, c.ID) || c.Placeholder == nil && !has(planned(u.before), c.ID) {
			u.admitted = append(u.admitted, c.Container)
			monitor = max(monitor, c.monitor(u.wanted))
		}
	}
	if len(u.admitted) != u.wanted.Replicas {
		return fmt.Errorf("found %d new containers instead of %d; check that nothing else manages this project", len(u.admitted), u.wanted.Replicas)
	}

	readySince, restarts := time.Now(), map[string]int{}
	err = u.await(ctx, duration.Sum(u.Ready, monitor), u.admitted, func(c container) string {
		if c.restarts != restarts[c.ID] {
			readySince, restarts[c.ID] = time.Now(), c.restarts
		}
		switch {
		case u.hasCompleted(c):
			return ""
		case u.wanted.IsJob:
			return c.Name + " to exit"
		case !c.Ready:
			readySince = time.Now()
			return cmp.Or(c.waitsFor, "a restart, because "+c.failure)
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

// hasCompleted reports whether a container is a job that has succeeded. One that replaces a server is not.
func (u *update) hasCompleted(c container) bool {
	replacesServer := slices.ContainsFunc(u.before, func(old container) bool { return old.ID != c.ID && old.isServer() })
	mayExit := u.wanted.IsJob || (u.wanted.MayExit && !replacesServer)
	return mayExit && c.State == plan.Exited && c.ExitCode == 0
}

// replacesServer reports whether the service ran in another container than the admitted ones.
func (u *update) replacesServer() bool {
	return slices.ContainsFunc(u.before, func(old container) bool { return old.isServer() && !has(u.admitted, old.ID) })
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
	return cmp.Or(overlay.Several(c.heddle.Silent), "the other nodes") + " to update DNS and load balancing for " + c.Name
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
	startSidecars := sync.OnceFunc(func() { u.engine.startSidecars(ctx, len(u.admitted) == 0) })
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
		verdict := now[i].heddle
		awaitsPort := verdict != nil && pending == verdict.Reason && verdict.ReasonCode == overlay.CodeNotListening
		if awaitsPort && time.Since(began) > defaultMonitor {
			startSidecars() // the port may be theirs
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

		c := now[i]
		restarts := c.restarts - earlierRestarts[c.ID]
		mayRestart := u.wanted.Restarts && !u.replacesServer() && c.restarts <= firstStartRestarts
		switch {
		case u.hasCompleted(c), u.wanted.IsJob && c.State != plan.Exited:
		case u.wanted.AssumesServer && c.State == plan.Restarting && c.ExitCode == 0:
			return &Refusal{
				fmt.Errorf("%s exited with code 0, and a stack restarts it by default; give a task that ends `restart: \"no\"`", c.Name),
				[]compose.Fix{{Path: []string{"services", u.wanted.Name, "restart"}, Value: "no"}},
			}
		case mayRestart && (c.State == plan.Restarting || c.failure == ""):
		case c.failure != "":
			return u.blame(ctx, c, errors.New(c.failure))
		case restarts > 0:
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

func (e *ContainerError) Unwrap() error { return e.error }

func (u *update) blame(ctx context.Context, c container, err error) error {
	if !has(u.admitted, c.ID) {
		return err
	}
	return &ContainerError{err, c.Name, u.engine.logs(ctx, c.ID)}
}
