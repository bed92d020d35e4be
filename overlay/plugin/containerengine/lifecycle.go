package containerengine

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// exitTime is added to a container's stop timeout, for the engine to kill it and clean up.
const exitTime = 2 * time.Second

// running returns the containers that are known to be running.
func (f *Follower) running() []Container {
	containers, _ := f.inventory.known()
	return slices.DeleteFunc(containers, func(c Container) bool { return !c.Running || !c.isInspected })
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

// syncLifecycles passes the health of running containers on to their endpoints. infos is the result of
// syncNames, so that no container enters service before it has its labels.
func (f *Follower) syncLifecycles(ctx context.Context, infos endpointInfos, report func(error)) {
	local, _, err := f.endpointsAndContainers(ctx, func(e overlay.Endpoint) bool {
		return (infos.of(e).inspected || f.containerOf(e, nil) != "") && e.State != overlay.EndpointLost
	})
	if err != nil {
		return // the earlier steps of the pass report it, and endpoints keep their health
	}

	reported := map[overlay.EndpointID]string{}
	for _, e := range local {
		id := f.containerOf(e, infos)
		c, exists := f.inventory.find(id)
		isDockerEndpoint := e.Labels[docker.LabelEndpoint] != "" // the agent has the container's labels
		mode, err := health.ParseMode(c.Labels)
		if err != nil && !isDockerEndpoint {
			report(fmt.Errorf("container %s has an %w", c.Name, err))
		}
		if !isDockerEndpoint && (mode == health.Ignored || !exists && f.inventory.isRemoved(ctx, id)) {
			reported[e.ID] = "" // it has opted out, or belongs to another CNI runtime
			continue
		}
		if c.Running && !c.isStale && !infos.of(e).hasInheritedService(c, e) { // without a report, it stays out of service
			reported[e.ID] = c.EffectiveHealth()
		}
	}

	if len(reported) == 0 {
		return
	}
	if err := f.workloads.SetContainerHealth(ctx, reported); err != nil {
		report(fmt.Errorf("failed to update the health of containers: %w", err))
	}
}

// handleLifecycleEvent acts on an event without a request to the engine. A new replica thereby enters
// service before the one that is stopped next leaves it. It reports whether the record may have changed.
func (f *Follower) handleLifecycleEvent(ctx context.Context, event Event) (needsRefresh bool) {
	c, known := f.inventory.find(event.Actor.ID)
	switch event.Action {
	case "kill":
		if number, err := strconv.Atoi(event.Actor.Attributes["signal"]); err == nil { // Podman does not name it
			f.inventory.noteSignal(event.Actor.ID, number)
			f.handleSignals(ctx, event.Actor.ID)
		}
		return c.Status == "restarting" // it then stops without an exit

	case "die":
		f.inventory.noteExit(event.Actor.ID, event.Actor.Attributes["exitCode"])

	case "health_status: healthy":
		reported, infos := map[overlay.EndpointID]string{}, infosOf([]Container{c})
		for _, e := range f.followedEndpoints(ctx, c) {
			if c.Running && !isUnnamed(e) && !infos.of(e).hasInheritedService(c, e) {
				reported[e.ID] = overlay.HealthHealthy
			}
		}
		_ = f.workloads.SetContainerHealth(ctx, reported) // the pass repeats it

	case "health_status": // Podman reports every check
		return !known || c.Health != healthOf("running", event.HealthStatus)
	}
	return true
}

// followedEndpoints returns the endpoints that follow a container's life cycle. For those of Docker's
// driver, the agent has the label that opts out.
func (f *Follower) followedEndpoints(ctx context.Context, c Container) []overlay.Endpoint {
	mode, _ := health.ParseMode(c.Labels) // the pass reports the error
	return slices.DeleteFunc(f.endpointsOf(ctx, c), func(e overlay.Endpoint) bool {
		return e.State == overlay.EndpointLost || mode == health.Ignored && e.Labels[docker.LabelEndpoint] == ""
	})
}

// handleSignals takes a container out of service if a new signal tells it to stop.
func (f *Follower) handleSignals(ctx context.Context, id string) {
	c, signals := f.inventory.takeSignals(id)
	if !slices.Contains(signals, c.StopSignal) && !slices.Contains(signals, sigKill) {
		return
	}
	var endpoints []overlay.EndpointID
	for _, e := range f.followedEndpoints(ctx, c) {
		endpoints = append(endpoints, e.ID)
	}
	if len(endpoints) == 0 {
		return
	}

	timeout := stopTimeout(c.StopTimeout, os.DirFS("/"), f.Socket)
	if err := f.workloads.SetContainerStopping(ctx, endpoints, timeout+exitTime); err != nil {
		f.log.Debug("failed to take a stopping container out of service", "container", c.Name, "err", err)
	}
}
