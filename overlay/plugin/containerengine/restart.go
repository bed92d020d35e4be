package containerengine

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// A container is stranded if it has a restart policy, and the engine failed to start it because
// heddle was not ready or the node was drained or paused. The engine never tries again, but it keeps the
// error, so heddle needs no list of its own. See docs/dev/decisions/0082.

// restartStranded starts the stranded containers, and reports those that the node's availability keeps down.
func (f *Follower) restartStranded(ctx context.Context, report func(error)) {
	containers, err := f.inventory.all(ctx)
	if err != nil {
		return // pollInventory reports it
	}
	f.attempts.keepStopped(containers)

	var refused []Container
	availability, stranded := f.networks.Availability(), f.stranded(containers)
	for _, c := range stranded {
		cause := f.failureOf(c)
		switch {
		case f.isGivenUp(c):
		case availability != overlay.Active && cause != docker.NotReady:
			refused = append(refused, c)
		case f.attempts.isDue(c.ID) && !f.awaitsNamespace(c, stranded):
			f.restart(ctx, c)
		}
	}

	if len(refused) > 0 {
		_, node := f.networks.Self()
		report(fmt.Errorf(
			"containers are stopped because this node's availability is %s (%s); to start them, run `heddle node activate %s`",
			availability, containerNames(refused), node))
	}
}

// restart starts a stranded container, unless it has changed or lacks a network.
func (f *Follower) restart(ctx context.Context, recorded Container) {
	// List the endpoints first, so that none belongs to a container that a user starts meanwhile.
	endpoints, _ := f.workloads.Endpoints(ctx)
	c, err := f.inventory.confirm(ctx, recorded.ID)
	if err != nil || c.Failure != recorded.Failure || f.hasLostNetwork(c) {
		return
	}

	if err = f.releasePreviousRun(ctx, c, endpoints); err == nil {
		err = f.Start(ctx, c.ID)
	}
	now, _ := f.inventory.confirm(ctx, c.ID)
	switch {
	case err == nil:
		f.log.Info("started a container that could not start while heddle was down or the node was not active",
			"container", c.Name)
		f.attempts.succeeded(c.ID)
	case now.Failure != "":
		f.log.Warn("failed to restart a container", "container", c.Name, "err", err)
		time.AfterFunc(f.attempts.failed(c.ID), f.restartLoop.changed.Send)
	}
}

// failureOf returns why a container that should run has not started.
func (f *Follower) failureOf(c Container) docker.Failure {
	return f.classify(c, causeOf(c.Failure, f.networks.Memberships()[c.ID]))
}

// classify returns the cause in an error of a container's start.
func (f *Follower) classify(c Container, failure string) docker.Failure {
	cause := docker.FailureIn(failure)
	if cause == docker.OtherFailure && docker.IsUnanswered(failure) && f.usesDriver(c) {
		return docker.NotReady
	}
	return cause
}

// isGivenUp reports whether heddle's own attempt to start a container has failed for a cause that waiting
// does not remove.
func (f *Follower) isGivenUp(c Container) bool {
	cause := f.failureOf(c)
	return f.attempts.hasFailed(c.ID) && (cause == docker.OtherFailure || cause == docker.Refused)
}

// failedToRestart reports whether heddle's own attempt to start a container has failed.
func (f *Follower) failedToRestart(c Container) bool {
	return c.Failure != "" && f.attempts.hasFailed(c.ID) && f.failureOf(c) != docker.NotActive
}

// stranded returns the stranded containers in the order in which to start them. That is the order of
// creation, which follows Compose's dependencies. It includes those that heddle failed to restart.
func (f *Follower) stranded(containers []Container) (stranded []Container) {
	for _, c := range slices.Backward(containers) {
		if c.Failure == "" {
			continue
		}
		cause := f.failureOf(c)
		usesDriver := f.mayUseDriver(c) || docker.FailedInJoin(c.Failure) // a mount's error may name heddle's socket
		isCausedByHeddle := usesDriver && (cause == docker.NotReady || cause == docker.NotActive)
		if isCausedByHeddle || f.attempts.hasFailed(c.ID) || slices.ContainsFunc(stranded, c.sharesNamespaceOf) {
			stranded = append(stranded, c)
		}
	}
	return stranded
}

// awaitsNamespace reports whether c uses the network namespace of a container that is still stranded.
func (f *Follower) awaitsNamespace(c Container, stranded []Container) bool {
	i := slices.IndexFunc(stranded, c.sharesNamespaceOf)
	if i < 0 {
		return false
	}
	owner, _ := f.inventory.find(stranded[i].ID)
	return owner.Failure != ""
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

	var containers []Container
	_, err := f.Version(ctx)
	if err == nil {
		f.inventory.settle(ctx)
		containers, err = f.inventory.all(ctx)
	}
	if errors.Is(err, ErrAbsent) {
		return nil, nil
	}
	if err != nil { // Docker responds only after it has restored its containers
		return []string{"the container engine to respond"}, nil
	}
	for _, c := range f.stranded(containers) {
		pending = append(pending, "container "+c.Name+" to start")
		if f.failedToRestart(c) {
			warnings = append(warnings, f.failedStart(c).String())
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

// usesHeddle reports whether a container is connected to any of the networks with heddle's driver.
func usesHeddle(c Container, networks []Network) bool {
	return slices.ContainsFunc(networks, func(n Network) bool {
		return n.Driver == Driver && isUsedBy([]Container{c}, n)
	})
}

// releasePreviousRun removes the endpoints of a container's previous run, whose ports and addresses
// would conflict with the next. One from an interrupted start has no name, and the engine has forgotten it.
func (f *Follower) releasePreviousRun(ctx context.Context, c Container, endpoints []overlay.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	endpoints = slices.DeleteFunc(endpoints, func(e overlay.Endpoint) bool {
		id := e.Labels[docker.LabelEndpoint]
		if e.Name == ProvisionalName(id) {
			_, err := os.Stat(e.Namespace)
			return err == nil
		}
		return id == "" || e.Name != workloadName(c)
	})
	owners, err := f.findOwners(ctx, endpoints)
	for _, e := range endpoints {
		if _, isJoining := owners[e.Labels[docker.LabelEndpoint]]; err == nil && (!isJoining || e.Name == workloadName(c)) {
			err = f.workloads.Release(ctx, e)
		}
	}
	return err
}
