package rollout

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/internal/rollout/compose"
	"github.com/heddle-net/heddle/internal/rollout/plan"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/maintenance"
)

// service is a Compose service on one host. It implements engine.
type service struct {
	*compose.Service
	host *host

	image   dockerImage
	hash    string
	changes map[string]string // caches plan.Container.Change by ID

	wasCurrent bool // it matched the file before the rollout
}

func (s *service) say(format string, args ...any) {
	s.host.say("%s: %s", s.Name, fmt.Sprintf(format, args...))
}

func (s *service) wanted() plan.Service {
	return s.Wanted(slices.Sorted(maps.Keys(s.image.Config.Volumes)))
}

func (s *service) list(ctx context.Context, name string) ([]dockerContainer, error) {
	all, err := s.host.docker.containers(ctx, s.host.project.Name, name)
	slices.SortFunc(all, func(a, b dockerContainer) int { return cmp.Compare(a.Name, b.Name) })
	return all, err
}

// resolve finds the image and the hash that a new container would have, once the replaced services have
// new containers.
func (s *service) resolve(ctx context.Context, isReplaced map[string]bool) (err error) {
	if s.image, err = s.host.docker.image(ctx, s.Image); err != nil {
		return err
	}

	var listErr error
	s.changes = map[string]string{}
	s.hash, err = s.Hash(ctx, func(name string) string {
		containers, err := s.list(ctx, name)
		listErr = cmp.Or(listErr, err)
		if len(containers) == 0 || isReplaced[name] {
			return "future-container"
		}
		return containers[0].ID
	})
	return cmp.Or(listErr, err)
}

func (s *service) observe(ctx context.Context) (all []container, err error) {
	listed, err := s.list(ctx, s.Name)
	if err != nil {
		return nil, err
	}

	for _, d := range listed {
		progress, err := s.progressOf(ctx, d)
		if err != nil {
			return nil, err
		}
		isAwaited := progress == nil && d.State.Status == plan.Running && s.host.mayUseHeddle(ctx, d)
		c := judge(d, progress, isAwaited)

		if _, known := s.changes[d.ID]; !known {
			change, err := s.changeOf(ctx, d)
			if err != nil {
				return nil, err
			}
			s.changes[d.ID] = change
		}
		c.Change = s.changes[d.ID]
		all = append(all, c)
	}
	return all, nil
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
		restarts:  d.RestartCount,
		hasCheck:  check.Status != "",
		heddle:    progress,
	}
	c.Number, _ = strconv.Atoi(d.Config.Labels[labelNumber])

	verdict := cmp.Or(progress, &overlay.WorkloadProgress{})
	c.Drained = verdict.Drained
	if verdict.Reason == maintenance.StoppingReason(verdict.Name) {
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

// changeOf returns how the file differs from a container. It needs no label of heddle's own, which would
// make `docker compose up` recreate the container.
func (s *service) changeOf(ctx context.Context, d dockerContainer) (string, error) {
	if d.Image != s.image.ID {
		return "new image", nil
	}
	if d.Config.Labels[labelHash] != s.hash {
		return "new settings", nil
	}

	// The hash covers only the keys by which the service refers to networks, volumes and files.
	for key := range s.Networks {
		name := s.host.project.Networks[key].Name
		if _, isConnected := d.NetworkSettings.Networks[name]; !isConnected {
			return "new network " + name, nil
		}
	}
	isMounted := map[string]bool{}
	for _, m := range d.Mounts {
		isMounted[cmp.Or(m.Name, m.Source)] = true
	}
	for _, m := range s.Volumes {
		if volume, isNamed := s.host.project.Volumes[m.Source]; isNamed && !isMounted[volume.Name] {
			return "new volume " + volume.Name, nil
		}
	}

	for _, f := range s.Files() {
		isCurrent := isMounted[f.HostPath]
		if f.HostPath == "" {
			header, content, err := s.host.docker.readFile(ctx, d.ID, f.Target)
			if err != nil {
				return "", fmt.Errorf("failed to read %s in %s: %w", f.Target, d.Name, err)
			}
			isCurrent = f.Equals(string(content)) && (header == nil || header.Typeflag == tar.TypeReg)
		}
		if !isCurrent {
			return "new " + f.Target, nil
		}
	}
	return "", nil
}

// up runs `compose up` for only this service, with the image that was checked.
func (s *service) up(ctx context.Context, flags ...string) error {
	s.host.composing.Lock()
	defer s.host.composing.Unlock()
	if err := s.host.project.CheckUnchanged(ctx); err != nil {
		return err
	}
	up := []string{"up", "--detach", "--no-deps", "--no-build", "--pull=never"}
	return s.host.compose(ctx, slices.Concat(up, flags, []string{"--", s.Name})...)
}

func (s *service) start(ctx context.Context, total int, oneServes bool) error {
	return s.launch(ctx, "--no-recreate", total, oneServes)
}

// launch creates and starts containers. Those without a health check start drained if a replica serves,
// because nothing else would keep connections from them.
func (s *service) launch(ctx context.Context, mode string, total int, oneServes bool) error {
	scale := fmt.Sprintf("--scale=%s=%d", s.Name, total)
	startsDrained := !s.HasHealthCheck(s.image.Config.Healthcheck.Test) && (oneServes || s.mayRunElsewhere(ctx))
	if !startsDrained {
		return s.up(ctx, mode, scale)
	}

	if err := s.up(ctx, mode, "--no-start", scale); err != nil {
		return err
	}
	containers, err := s.list(ctx, s.Name)
	if err != nil {
		return err
	}
	for _, c := range containers {
		if c.State.Status == plan.Running {
			continue
		}
		if err := s.host.heddle.DrainAtStart(ctx, c.ID); err != nil {
			return err
		}
	}
	return s.up(ctx, "--no-recreate", scale)
}

// mayRunElsewhere reports false only if no other node has a container of the service.
func (s *service) mayRunElsewhere(ctx context.Context) bool {
	if !s.host.status.Member {
		return false
	}
	endpoints, err := s.host.heddle.Endpoints(ctx, false)
	return err != nil || slices.ContainsFunc(endpoints, func(e overlay.Endpoint) bool {
		return e.Node != s.host.status.Node && e.Labels[labelService] == s.Name
	})
}

func (s *service) recreate(ctx context.Context, containers []plan.Container) (func(context.Context) error, error) {
	var backups []backup
	for _, c := range containers {
		b, err := s.host.docker.backUp(ctx, c.ID, s.Files())
		if err != nil {
			return nil, err
		}
		backups = append(backups, b)
	}
	restore := func(ctx context.Context) (err error) {
		for _, b := range backups {
			err = errors.Join(err, s.host.docker.restore(ctx, b))
		}
		return err
	}

	// Docker would finish an interrupted stop after restore has found the container running.
	if err := forEach(context.WithoutCancel(ctx), containers, s.stop); err != nil {
		return restore, err
	}
	return restore, s.launch(ctx, "--force-recreate", s.Replicas(), false)
}

func (s *service) stop(ctx context.Context, c plan.Container) error {
	for _, hook := range s.PreStop {
		if c.State != plan.Running {
			break
		}
		if err := s.host.docker.runHook(ctx, c.ID, hook); err != nil {
			s.say("warning: the pre_stop hook of %s failed: %v", c.Name, err)
		}
	}
	_, err := s.host.docker.do(ctx, http.MethodPost, "/containers/"+c.ID+"/stop", nil)
	return ignoreNotFound(err)
}

// remove keeps all volumes, as Compose does.
func (s *service) remove(ctx context.Context, containers []plan.Container) error {
	return forEach(ctx, containers, func(ctx context.Context, c plan.Container) error {
		if err := s.stop(ctx, c); err != nil {
			return err
		}
		_, err := s.host.docker.do(ctx, http.MethodDelete, "/containers/"+c.ID+"?force=1", nil)
		return ignoreNotFound(err)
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
