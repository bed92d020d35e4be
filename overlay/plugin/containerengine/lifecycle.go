package containerengine

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// exitTime is added to a container's stop timeout, for the engine to kill it and clean up.
const exitTime = 2 * time.Second

// runningContainer is what is needed to act on a container's events without a request to the engine,
// which may be busy with another container.
type runningContainer struct {
	Container // as inspected, but with the latest Health
	endpoints []overlay.EndpointID
}

// sentSignal is a signal that the engine has sent to a container.
type sentSignal struct {
	container string
	number    int
	at        time.Time
}

// lifecycles holds the running containers that have endpoints. The workload loop replaces them, and
// the event stream reads them.
type lifecycles struct {
	mu      sync.Mutex
	running map[string]runningContainer // by ID; immutable
	early   []sentSignal                // signals for containers that the next pass may find
}

func (l *lifecycles) find(id string) (c runningContainer, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c, known = l.running[id]
	return c, known
}

func (l *lifecycles) all() map[string]runningContainer {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.running
}

// findOrKeep returns the container of a signal, or else keeps the signal for replace.
func (l *lifecycles) findOrKeep(s sentSignal) (c runningContainer, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c, known = l.running[s.container]; !known {
		l.early = append(l.early, s)
	}
	return c, known
}

// forget drops a container whose run has ended.
func (l *lifecycles) forget(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running = maps.Clone(l.running)
	delete(l.running, id)
	l.early = slices.DeleteFunc(l.early, func(s sentSignal) bool { return s.container == id })
}

// replace stores the result of a pass, and returns the kept signals for the containers that it found.
// It drops the others that are older than the pass.
func (l *lifecycles) replace(running map[string]runningContainer, began time.Time) (due []sentSignal) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running = running
	l.early = slices.DeleteFunc(l.early, func(s sentSignal) bool {
		_, found := running[s.container]
		if found {
			due = append(due, s)
		}
		return found || s.at.Before(began)
	})
	return due
}

// WillReport reports whether the follower expects to learn the health of the container that a plugin
// is attaching.
func (f *Follower) WillReport(r overlay.AttachRequest) bool {
	if r.Sandbox == "" {
		return r.Labels[plugin.LabelContainer] != "" && f.followsPodman.Load()
	}
	// Docker starts containers at boot before it responds on its socket.
	_, err := os.Stat(f.Socket)
	return err == nil && f.networks != nil && !f.followsPodman.Load()
}

// Attached signals that a container was attached without an event from the engine.
func (f *Follower) Attached() { f.workloadLoop.changed.Send() }

// containerOf returns the ID of the container behind an endpoint, or "" if this engine cannot have it.
func (f *Follower) containerOf(e overlay.Endpoint) string {
	switch {
	case e.Container.Engine == f.Socket:
		return e.Container.ID
	case f.followsPodman.Load():
		return e.Labels[plugin.LabelContainer]
	}
	return f.infoOf(e).container
}

// syncLifecycles passes the health of running containers on to their endpoints.
func (f *Follower) syncLifecycles(ctx context.Context, report func(error)) {
	began := time.Now()
	local, containers, err := f.endpointsAndContainers(ctx, func(e overlay.Endpoint) bool {
		return f.containerOf(e) != "" && e.State != overlay.EndpointLost
	})
	if err != nil {
		return // the earlier steps of the pass report it, and endpoints keep their health
	}
	listed := map[string]Container{}
	for _, c := range containers {
		listed[c.ID] = c
	}

	running := map[string]runningContainer{}
	reported := map[overlay.EndpointID]string{}
	for _, e := range local {
		c, exists := listed[f.containerOf(e)]
		isDockerEndpoint := e.Labels[docker.LabelEndpoint] != "" // the agent has the container's labels
		mode, err := health.ParseMode(c.Labels)
		if err != nil && !isDockerEndpoint {
			report(fmt.Errorf("container %s has an %w", c.Name, err))
		}
		if !isDockerEndpoint && (!exists || mode == health.Ignored) {
			reported[e.ID] = "" // it belongs to another CNI runtime, or has opted out
			continue
		}
		if !c.Running || f.hasInheritedService(c, e) { // without a report, it stays out of service
			continue
		}

		current, known := running[c.ID]
		if !known {
			if current.Container, err = f.inspectRunning(ctx, c); err != nil {
				f.log.Debug("failed to get a container's health", "container", c.Name, "err", err)
				continue
			}
		}
		current.endpoints = append(current.endpoints, e.ID)
		running[c.ID] = current
		reported[e.ID] = current.EffectiveHealth()
	}

	for _, s := range f.lifecycles.replace(running, began) {
		f.handleSignal(ctx, running[s.container], s.number)
	}
	if len(reported) == 0 {
		return
	}
	if err := f.workloads.SetContainerHealth(ctx, reported); err != nil {
		report(fmt.Errorf("failed to update the health of containers: %w", err))
	}
}

// inspectRunning returns the details of a listed container. It inspects one of Docker's again only to
// confirm that it is unhealthy, or if its networks have changed. Podman's list does not show health.
func (f *Follower) inspectRunning(ctx context.Context, listed Container) (Container, error) {
	c, known := f.lifecycles.find(listed.ID)
	isUnconfirmed := listed.Health == health.ContainerUnhealthy && c.Health != listed.Health
	isReconnected := !f.followsPodman.Load() && fingerprint(listed) != fingerprint(c.Container)
	if !known || isUnconfirmed || isReconnected || f.followsPodman.Load() && c.Health != "" {
		return f.inspect(ctx, listed.ID)
	}
	c.Name, c.Health = listed.Name, listed.Health
	return c.Container, nil
}

// handleLifecycleEvent acts on an event without waiting for a pass. A new replica thereby enters
// service before the one that is stopped next leaves it. It reports whether the event needs a pass.
func (f *Follower) handleLifecycleEvent(ctx context.Context, event Event) (needsPass bool) {
	id := event.Actor.ID
	switch event.Action {
	case "die":
		f.lifecycles.forget(id)

	case "kill":
		number, err := strconv.Atoi(event.Actor.Attributes["signal"])
		if err != nil { // Podman does not name the signal
			return false
		}
		c, known := f.lifecycles.findOrKeep(sentSignal{container: id, number: number, at: time.Now()})
		if known {
			f.handleSignal(ctx, c, number)
		}
		return !known

	case "health_status: healthy":
		c, _ := f.lifecycles.find(id)
		reported := map[overlay.EndpointID]string{}
		for _, endpoint := range c.endpoints {
			reported[endpoint] = overlay.HealthHealthy
		}
		_ = f.workloads.SetContainerHealth(ctx, reported) // the pass repeats it

	case "health_status": // Podman reports every check
		c, known := f.lifecycles.find(id)
		return !known || c.Health != healthOf("running", event.HealthStatus)
	}
	return true
}

// handleSignal takes a container out of service if the signal tells it to stop.
func (f *Follower) handleSignal(ctx context.Context, c runningContainer, number int) {
	if number != c.StopSignal && number != sigKill {
		return
	}
	timeout := stopTimeout(c.StopTimeout, os.DirFS("/"), f.Socket)
	if err := f.workloads.SetContainerStopping(ctx, c.endpoints, timeout+exitTime); err != nil {
		f.log.Debug("failed to take a stopping container out of service", "container", c.Name, "err", err)
	}
}
