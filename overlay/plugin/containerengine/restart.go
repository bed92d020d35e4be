package containerengine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// A container is stranded if it has a restart policy, and the engine failed to start it for a temporary
// cause, or for one that may just be late. The engine never tries again, but it keeps the error. See
// docs/dev/decisions/0082 and 0122.

// RepetitionStore keeps the repetitions of starts across restarts of the daemon.
type RepetitionStore interface {
	// Repetitions returns the saved repetitions by container ID, which must not be modified.
	Repetitions() map[string]docker.Repetition
	SaveRepetitions(map[string]docker.Repetition) error
}

// restartStranded starts the stranded containers, and reports those that the node's availability keeps down.
func (f *Follower) restartStranded(ctx context.Context, report func(error)) {
	containers, err := f.inventory.all(ctx)
	if err != nil {
		return // pollInventory reports it
	}
	f.attempts.keepStopped(containers)
	if saved := f.networks.Repetitions(); len(onlyFailed(saved, containers)) < len(saved) {
		_ = f.networks.SaveRepetitions(onlyFailed(saved, containers)) // it fails only at shutdown
	}

	var refused []Container
	availability := f.networks.Availability()
	stranded := f.stranded(containers, availability)
	for _, s := range stranded {
		switch {
		case s.verdict == startWhenActive:
			refused = append(refused, s.Container)
		case s.verdict == startNow && !f.awaitsNamespace(s.Container, stranded):
			f.restart(ctx, s)
		}
	}

	if len(refused) > 0 {
		_, node := f.networks.Self()
		report(fmt.Errorf(
			"containers are stopped because this node's availability is %s (%s); to start them, run `heddle node activate %s`",
			availability, containerNames(refused), node))
	}
}

// restart starts a stranded container, unless it has changed.
func (f *Follower) restart(ctx context.Context, recorded failedStart) {
	// List the endpoints first, so that none belongs to a container that a user starts meanwhile.
	endpoints, _ := f.workloads.Endpoints(ctx)
	c, err := f.inventory.confirm(ctx, recorded.ID)
	if err != nil || c.Failure != recorded.Failure {
		return
	}

	if recorded.isInTime && recorded.repetition.IsEarly { // if the daemon ends during the attempt, Docker replaces the dated error
		f.saveRepetition(recorded.repetition, recorded)
	}

	isResponse := false
	if err = f.releasePreviousRun(ctx, c, endpoints); err == nil {
		err = f.Start(ctx, c.ID)
		isResponse = errors.Is(err, errResponse)
	}
	now, _ := f.inventory.confirm(ctx, c.ID)
	switch {
	case err == nil:
		f.log.Info("started a container whose previous start had failed", "container", c.Name)
		f.attempts.succeeded(c.ID)
	case now.Failure != "":
		f.log.Warn("failed to restart a container", "container", c.Name, "err", err)
		unrecorded := unrecordedError{text: err.Error(), shown: c.Failure, isResponse: isResponse}
		time.AfterFunc(f.attempts.failed(recorded, unrecorded), f.restartLoop.changed.Send)
		f.saveRepetition(recorded.repetition, f.failedStartOf(now))
	}
}

// saveRepetition stores what follows r, given a container's latest start.
func (f *Follower) saveRepetition(r docker.Repetition, s failedStart) {
	saved, all := f.networks.Repetitions(), map[string]docker.Repetition{}
	maps.Copy(all, saved)
	delete(all, s.ID)
	if next, exists := nextRepetition(r, s, time.Now()); exists {
		all[s.ID] = next
	}
	if !maps.Equal(saved, all) {
		_ = f.networks.SaveRepetitions(all) // it fails only at shutdown
	}
}

// stranded returns the stranded containers in the order in which to start them. That is the order of
// creation, which follows Compose's dependencies. It includes those that heddle failed to restart.
func (f *Follower) stranded(containers []Container, availability overlay.Availability) (all []failedStart) {
	for _, c := range slices.Backward(containers) {
		if c.Failure != "" {
			all = append(all, f.failedStartOf(c))
		}
	}
	decideStarts(all, availability == overlay.Active)
	return slices.DeleteFunc(all, func(s failedStart) bool { return s.verdict == notStranded })
}

// failedStartOf collects what is known about a container's latest start.
func (f *Follower) failedStartOf(c Container) failedStart {
	s := failedStart{Container: c, err: c.Error, lacksNetwork: f.hasLostNetwork(c)}
	if c.Failure == "" {
		return s
	}
	s.cause = f.classify(c, causeOf(c.Failure, f.networks.Memberships()[c.ID]))
	s.usesDriver = f.mayUseDriver(c) || docker.FailedInJoin(c.Failure)

	now := time.Now()
	s.repetition = repetitionOf(c.Failure, f.networks.Repetitions()[c.ID], now)
	s.isInTime = isInTime(s.repetition, now)

	last, wasRetried := f.attempts.latest(c.ID)
	s.wasRetried, s.wasEarly, s.isPausing = wasRetried, last.isEarly, now.Before(last.until)
	if own := last.unrecorded; own.shown == c.Failure {
		s.err, s.cause = own.text, docker.NotReady
		if own.isResponse {
			s.cause = f.classify(c, causeOf(own.text, f.networks.Memberships()[c.ID]))
		}
	}
	return s
}

// classify returns the cause in an error of a container's start.
func (f *Follower) classify(c Container, failure string) docker.Failure {
	cause := docker.FailureIn(failure)
	if cause == docker.OtherFailure && docker.IsUnanswered(failure) && f.usesDriver(c) {
		return docker.NotReady
	}
	return cause
}

// awaitsNamespace reports whether c uses the network namespace of a container that is still stranded.
func (f *Follower) awaitsNamespace(c Container, stranded []failedStart) bool {
	i := slices.IndexFunc(stranded, func(other failedStart) bool { return c.sharesNamespaceOf(other.Container) })
	if i < 0 {
		return false
	}
	owner, _ := f.inventory.find(stranded[i].ID)
	return owner.Failure != ""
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
	// An early failure has nothing to do with the node's availability, so it does not fail an activation.
	containers = slices.DeleteFunc(containers, func(c Container) bool {
		s := f.failedStartOf(c)
		return (s.repetition.IsEarly || s.wasEarly) && !s.cause.IsTemporary()
	})
	for _, s := range f.stranded(containers, f.networks.Availability()) {
		pending = append(pending, "container "+s.Name+" to start")
		if s.isReported() {
			warnings = append(warnings, s.problem().String())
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
