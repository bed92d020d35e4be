package rollout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
	"github.com/heddle-net/heddle/rollout/stack"
)

// service is a Compose service on one host. It implements engine.
type service struct {
	*compose.Service
	host *host

	// What the preflight has found. Other services read it too.
	image       dockerImage
	before      []container
	steps       []plan.Step
	hadHook     bool              // a pre_start hook was running
	mayGetImage bool              // a dry run has skipped a pull or a build
	isReplaced  bool              // it loses a container to a new one
	wasMidway   bool              // see plan.IsMidway
	heldPorts   []overlay.Publish // see findHeldPorts

	files      map[string]sentFile // all that are in the project, by target
	sent       map[string]sentFile // likewise
	unsendable map[string]error    // likewise
	uses       map[string]fileUse  // likewise; see useOf

	changes  map[string]string // plan.Container.Change, by ID
	records  map[string]record // by the placeholder's ID
	hadSpare bool              // something else served when its containers were recreated

	deployOnce         sync.Once // see startSidecars
	deployErr          error
	isUpdating, isDone bool
	stage              stack.Stage
	failure            error
}

func newService(s *compose.Service, h *host) *service {
	return &service{Service: s, host: h, uses: map[string]fileUse{}, changes: map[string]string{}, records: map[string]record{}}
}

func (s *service) plans(action plan.Action) bool {
	return slices.ContainsFunc(s.steps, func(step plan.Step) bool { return step.Action == action })
}

func (s *service) creates() bool {
	return slices.ContainsFunc(s.steps, func(step plan.Step) bool { return step.Action == plan.Recreate || step.Add > 0 })
}

func (s *service) startsAny() bool {
	return s.plans(plan.Start) || s.plans(plan.Recreate) || s.plans(plan.Restart)
}

func (s *service) wasRunning() bool { return slices.ContainsFunc(s.before, container.isServer) }

func (s *service) hasCheck() bool { return s.HasHealthCheck(s.image.Config.Healthcheck.Test) }

func (s *service) say(format string, args ...any) {
	s.host.say("%s: %s", s.Name, fmt.Sprintf(format, args...))
}

func (s *service) wanted() plan.Service {
	wanted := s.asSent().Wanted(slices.Sorted(maps.Keys(s.image.Config.Volumes)))
	wanted.AllowsDowntime = s.host.AllowDowntime
	wanted.AssumesServer = s.host.stack != nil && s.host.stack.Services[s.Name].GetsRestart
	return wanted
}

// asSent returns the service as this host runs it. What is sent is no data, even if the file lets the service write to it.
func (s *service) asSent() *compose.Service { return s.WithoutData(s.sentMounts()) }

// Storage, Mounted and OwnStorage override those of compose.Service, and omit what is sent.
func (s *service) Storage() map[string]string { return s.asSent().Storage() }
func (s *service) Mounted() map[string]string { return s.asSent().Mounted() }
func (s *service) OwnStorage() []string       { return s.asSent().OwnStorage() }

func (s *service) list(ctx context.Context, name string) ([]dockerContainer, error) {
	all, err := s.host.docker.containers(ctx, s.host.project.Name, name)
	slices.SortFunc(all, func(a, b dockerContainer) int { return cmp.Compare(a.Name, b.Name) })
	return all, err
}

func (s *service) observe(ctx context.Context) (all []container, err error) {
	listed, err := s.list(ctx, s.Name)
	if err != nil {
		return nil, err
	}
	for _, d := range listed {
		observe := s.observeContainer
		if d.isPlaceholder() {
			observe = s.observePlaceholder
		}
		c, err := observe(ctx, d)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	return all, nil
}

func (s *service) observeContainer(ctx context.Context, d dockerContainer) (container, error) {
	progress, err := s.progressOf(ctx, d)
	if err != nil {
		return container{}, err
	}
	isAwaited := progress == nil && d.State.Status == plan.Running && s.host.mayUseHeddle(ctx, d)
	c := judge(d, progress, isAwaited)
	c.Change, c.NeedsRestart = s.changes[d.ID], s.needsRestart(d)
	c.Proven = c.isProven(s.wanted(), s.host.docker.since(d.State.StartedAt))
	return c, nil
}

func (s *service) observePlaceholder(ctx context.Context, d dockerContainer) (container, error) {
	r, err := s.recordOf(ctx, d.ID)
	c := judge(d, nil, false)
	c.Placeholder, c.isDeadEnd = &r.Placeholder, !r.HasImage
	c.image, c.mounts = field[string](r.Definition.Config, "Image"), r.Definition.Mounts
	return c, err
}

func (s *service) progressOf(ctx context.Context, d dockerContainer) (*overlay.WorkloadProgress, error) {
	if d.State.Status != plan.Running {
		return nil, nil
	}
	progress, err := s.host.heddle.WorkloadProgress(ctx, overlay.WorkloadRef{Name: d.ID})
	if err != nil {
		return nil, ignoreNotFound(err)
	}
	return &progress, nil
}

// judge combines the reports of Docker and heddle. isAwaited says that heddle's has yet to come.
func judge(d dockerContainer, progress *overlay.WorkloadProgress, isAwaited bool) container {
	check := d.State.Health
	c := container{
		Container: plan.Container{ID: d.ID, Name: d.Name, State: d.State.Status, ExitCode: d.State.ExitCode},
		image:     d.Config.Image,
		imageID:   d.Image,
		hash:      d.Config.Labels[composelabel.ConfigHash],
		files:     d.Config.Labels[composelabel.ConfigFiles],
		created:   d.Created,
		mounts:    d.Mounts,
		restarts:  d.RestartCount,
		hasCheck:  check.Status != "",
		heddle:    progress,
	}
	c.Number, _ = strconv.Atoi(d.Config.Labels[composelabel.Number])

	verdict := cmp.Or(progress, &overlay.WorkloadProgress{})
	c.Drained = verdict.Drained
	if verdict.ReasonCode == overlay.CodeStopping {
		c.State = plan.Stopping
	}

	checkOutput := ""
	if n := len(check.Log); n > 0 && check.Log[n-1].Output != "" {
		checkOutput = fmt.Sprintf(" (%.300s)", strings.TrimSpace(check.Log[n-1].Output))
	}
	hasExited := c.State == plan.Exited || c.State == plan.Restarting
	switch {
	case hasExited && d.State.OOMKilled:
		c.failure = c.Name + " ran out of memory"
	case hasExited:
		c.failure = fmt.Sprintf("%s exited with code %d", c.Name, c.ExitCode)
	case c.State != plan.Running:
		c.failure = fmt.Sprintf("%s is %s", c.Name, c.State)
	case check.Status == "unhealthy":
		c.failure = c.Name + " fails its health check" + checkOutput
	case verdict.Readiness == overlay.ReadinessFailed:
		c.failure = verdict.Reason
	case check.Status == "starting":
		c.waitsFor = c.Name + " to pass its health check" + checkOutput
	case isAwaited:
		c.waitsFor = "heddle to find " + c.Name + " in the Docker engine of its docker-socket setting"
	case verdict.Readiness == overlay.ReadinessWaiting:
		c.waitsFor = verdict.Reason
	default:
		c.Ready = true
	}
	return c
}

// runHooks runs the file's hooks in a container that may have another version, so a failure is only a warning.
func (s *service) runHooks(ctx context.Context, c plan.Container, kind string, hooks []compose.Hook) {
	for _, hook := range hooks {
		if err := s.host.docker.runHook(ctx, c.ID, hook); err != nil {
			s.say("warning: the %s hook of %s failed: %v", kind, c.Name, err)
		}
	}
}

func (s *service) stop(ctx context.Context, c plan.Container) error {
	if c.State == plan.Running {
		s.runHooks(ctx, c, "pre_stop", s.PreStop)
	}
	_, err := s.host.docker.do(ctx, http.MethodPost, "/containers/"+c.ID+"/stop", nil)
	return ignoreNotFound(err)
}

func (s *service) remove(ctx context.Context, containers []plan.Container) error {
	return forEach(ctx, containers, func(ctx context.Context, c plan.Container) error {
		if err := s.stop(ctx, c); err != nil {
			return err
		}
		s.host.drains.release(c.ID)
		return s.host.docker.removeContainer(ctx, c.ID)
	})
}

func forEach(ctx context.Context, containers []plan.Container, do func(context.Context, plan.Container) error) error {
	var group errgroup.Group
	for _, c := range containers {
		group.Go(func() error { return do(ctx, c) })
	}
	return group.Wait()
}

func (s *service) logs(ctx context.Context, id string) string {
	text, err := s.host.docker.logs(ctx, id)
	if err != nil {
		return "failed to read the log: " + err.Error()
	}
	return text
}
