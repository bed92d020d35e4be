package containerengine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// A container is stranded if it has a restart policy, and the engine failed to start it because
// heddle was down or the node was drained or paused. The engine never tries again, but it keeps the
// error, so heddle needs no list of its own. See docs/dev/decisions/0082.

// restartStranded starts the stranded containers, and reports those that stay down.
func (f *Follower) restartStranded(ctx context.Context, report func(error)) {
	// List the endpoints first, so that none belongs to a container that a user starts meanwhile.
	endpoints, _ := f.workloads.Endpoints(ctx)
	stranded, err := f.stranded(ctx)
	if err != nil {
		return // the other loops make the same calls, and report their errors
	}

	var refused []Container
	availability := f.networks.Availability()
	for _, c := range stranded {
		switch {
		case f.failedToRestart(c):
			report(restartError(c.Name, c.Failure))
		case availability != overlay.Active && !isDriverFailure(c.Failure):
			refused = append(refused, c)
		default:
			report(f.restart(ctx, c, endpoints))
		}
	}

	if len(refused) > 0 {
		_, node := f.networks.Self()
		report(fmt.Errorf(
			"containers are stopped because this node's availability is %s (%s); to start them, run `heddle node activate %s`",
			availability, containerNames(refused), node))
	}
}

// restart starts a stranded container. It is not tried again after a failure that has another cause.
func (f *Follower) restart(ctx context.Context, c Container, endpoints []overlay.Endpoint) error {
	err := f.releasePreviousRun(ctx, c, endpoints)
	if err == nil {
		err = f.Start(ctx, c.ID)
	}
	if err == nil {
		f.log.Info("started a container that could not start while heddle was down or the node was not active",
			"container", c.Name)
		return nil
	}

	now, inspectErr := f.inspect(ctx, c.ID)
	wasStartedOrRemoved := now.Running || overlay.KindOf(inspectErr) == overlay.NotFound
	if wasStartedOrRemoved || isRefusal(err.Error()) || ctx.Err() != nil {
		return nil
	}
	f.restartFailures.Store(c.ID, true)
	return restartError(c.Name, err.Error())
}

// failedToRestart reports whether heddle's own attempt to start a container has failed.
func (f *Follower) failedToRestart(c Container) bool {
	_, failed := f.restartFailures.Load(c.ID)
	return failed && !isRefusal(c.Failure)
}

func restartError(container, cause string) error {
	return fmt.Errorf("failed to restart container %s: %s; fix that, and run `docker start %[1]s`", container, cause)
}

// stranded returns the stranded containers in the order in which to start them. That is the order of
// creation, which follows Compose's dependencies. It includes those that heddle failed to restart.
func (f *Follower) stranded(ctx context.Context) (stranded []Container, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	networks, containers, err := f.listEngine(ctx)
	if err != nil {
		return nil, err
	}

	for _, listed := range slices.Backward(containers) {
		if listed.Running {
			f.restartFailures.Delete(listed.ID)
			continue
		}
		_, tried := f.restartFailures.Load(listed.ID)
		mayShareNamespace := len(listed.Networks) == 0 && len(stranded) > 0
		if !tried && !mayShareNamespace && !usesHeddle(listed, networks) {
			continue
		}

		c, err := f.inspect(ctx, listed.ID)
		if err != nil && overlay.KindOf(err) != overlay.NotFound {
			return nil, err
		}
		isCausedByHeddle := tried || isDriverFailure(c.Failure) || isRefusal(c.Failure) ||
			slices.ContainsFunc(stranded, c.sharesNamespaceOf)
		if c.Failure != "" && isCausedByHeddle {
			stranded = append(stranded, c)
		}
	}
	return stranded, nil
}

// sharesNamespaceOf reports whether c runs in the network namespace of another container.
func (c Container) sharesNamespaceOf(other Container) bool {
	return c.Mode == "container:"+other.ID || c.Mode == "container:"+other.Name
}

// Starting describes the containers that are not running under their names yet, but should be. The
// warnings explain those that heddle failed to start.
func (f *Follower) Starting(ctx context.Context) (pending, warnings []string) {
	if f.networks == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	stranded, err := f.stranded(ctx)
	if errors.Is(err, ErrAbsent) {
		return nil, nil
	}
	if err != nil { // Docker responds only after it has restored its containers
		return []string{"the container engine to respond"}, nil
	}
	for _, c := range stranded {
		pending = append(pending, "container "+c.Name+" to start")
		if f.failedToRestart(c) {
			warnings = append(warnings, restartError(c.Name, c.Failure).Error())
		}
	}

	endpoints, _ := f.workloads.Endpoints(ctx) // the caller lists them too, and gets the error
	if slices.ContainsFunc(endpoints, isUnnamed) {
		pending = append(pending, "new containers to get their names")
	}
	return pending, warnings
}

// isUnnamed reports whether a Docker endpoint still has the name that the driver gave it.
func isUnnamed(e overlay.Endpoint) bool {
	id, isProvisional := strings.CutPrefix(e.Name, "docker-")
	return isProvisional && e.State != overlay.EndpointLost && strings.HasPrefix(e.Labels[docker.LabelEndpoint], id)
}

// isRefusal reports whether the engine's error for a failed start is that of a drained or paused node.
func isRefusal(failure string) bool {
	return overlay.CodeNodeNotActive.Matches("", failure)
}

// usesHeddle reports whether a container is connected to any of the networks with heddle's driver.
func usesHeddle(c Container, networks []Network) bool {
	return slices.ContainsFunc(networks, func(n Network) bool {
		return n.Driver == Driver && isUsedBy([]Container{c}, n)
	})
}

// isDriverFailure reports whether the engine's error for a failed start mentions heddle's plugin.
func isDriverFailure(failure string) bool {
	return strings.Contains(failure, Driver+".sock") || strings.Contains(failure, `plugin "`+Driver+`"`)
}

// releasePreviousRun removes the endpoints of a container's previous run, whose ports and addresses
// would conflict with the next.
func (f *Follower) releasePreviousRun(ctx context.Context, c Container, endpoints []overlay.Endpoint) error {
	for _, e := range endpoints {
		if e.Name != workloadName(c) || e.Labels[docker.LabelEndpoint] == "" {
			continue
		}
		if err := f.workloads.Release(ctx, e); err != nil {
			return err
		}
	}
	return nil
}
