// Package plan decides how a rollout gets from the containers that a service has to those that it
// should have. A plan depends only on what is observed, so a new one continues an interrupted rollout.
package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Order is Compose's deploy.update_config.order.
type Order string

const (
	StartFirst Order = "start-first"
	StopFirst  Order = "stop-first"
)

// Service is what the Compose file asks for.
type Service struct {
	Name     string
	Replicas int
	Order    Order          // empty if the file sets none
	Monitor  *time.Duration // how long a new container must stay ready, if the file says so
	IsJob    bool           // another service waits for it to exit
	MayExit  bool           // its restart policy suggests a job
	Restarts bool           // Docker restarts it after a failure

	IsGlobal       bool // each host is meant to have its own data
	AssumesServer  bool // the restart policy is not from the file
	AllowsDowntime bool // StopFirst applies if two containers cannot run at once

	Exclusive []string // what two containers cannot have at once, such as "host port 80"
	Writable  []string // the storage that it writes to, such as "volume data"
}

// OwnsData reports whether the service has storage that only one container may use.
func (s Service) OwnsData() bool { return len(s.Writable) > 0 && s.Order != StartFirst }

// State is the state of a container.
type State string

// All but Stopping are Docker's states.
const (
	Created    State = "created"
	Running    State = "running"
	Restarting State = "restarting"
	Paused     State = "paused"
	Stopping   State = "stopping"
	Exited     State = "exited"
)

// Container is an existing container of a service.
type Container struct {
	ID, Name string
	Number   int // Compose's number of the replica
	State    State
	ExitCode int
	Change   string // how the file differs from it, such as "new image"; empty if it is up to date
	Ready    bool   // according to Docker and heddle, even if it is drained
	Drained  bool

	Proven       bool // it is ready and has stayed up for long enough, or is a job that has succeeded
	NeedsRestart bool // for a dependency with `restart: true`
	Placeholder  *Placeholder
}

func (c Container) isRunning() bool { return c.State == Running }

// Action is the kind of a step.
type Action int

const (
	Remove   Action = iota // stop and remove containers
	Start                  // add containers, and start the stopped ones
	Recreate               // remove containers, and start others with their placeholders' anonymous volumes
	Admit                  // wait until the kept and the added containers are ready, and activate them
	Drain                  // take containers out of service, and let their connections finish
	Finish                 // wait until jobs have exited
	Keep                   // create a placeholder for each container
	Discard                // remove all placeholders
	Restart                // stop containers, and start them again
)

// Step is one action on a service.
type Step struct {
	Action     Action
	Containers []Container // for Start and Admit, those that are kept
	Add        int         // the number of containers that Start adds
}

// Steps returns the steps that give a service its replicas, or an error if they would be unsafe.
func Steps(s Service, all []Container) ([]Step, error) {
	if IsMidway(all) && s.Replicas > 0 {
		if steps := resume(s, all); steps != nil {
			return steps, nil
		}
		if s.checkOverlap() != nil { // the previous file need not have an order
			s.Order = StopFirst
		}
	}

	placeholders, containers := Separate(all)
	steps, err := converge(s, containers)
	if err != nil {
		return nil, err
	}
	return append(stepFor(Discard, placeholders), steps...), nil
}

func converge(s Service, containers []Container) ([]Step, error) {
	keep, retire := choose(s, containers)
	serving, stopped := split(retire, Container.isRunning)
	missing := s.Replicas - len(keep)

	cannotOverlap := s.Order == StopFirst || s.IsJob || s.AllowsDowntime && s.checkOverlap() != nil
	hasRunning := slices.ContainsFunc(containers, Container.isRunning)
	if missing > 0 && len(retire) > 0 && (cannotOverlap || !hasRunning) {
		return recreate(s, containers), nil
	}
	if missing > 0 && hasRunning {
		if err := s.checkOverlap(); err != nil {
			return nil, err
		}
	}

	// Compose would start the stopped containers along with the new ones.
	steps := stepFor(Remove, stopped)

	_, unfinished := split(keep, func(c Container) bool { return s.IsJob && c.State == Exited && c.ExitCode == 0 })
	needsStart := missing > 0 || slices.ContainsFunc(unfinished, func(c Container) bool { return c.State == Exited })
	if needsStart {
		steps = append(steps, Step{Action: Start, Containers: keep, Add: missing})
	}

	isPending := func(c Container) bool { return s.IsJob || !c.Ready || c.Drained || len(serving) > 0 }
	restarts := s.restart(keep)
	// A container that needs its restart may be unable to become ready without it.
	if needsStart || slices.ContainsFunc(unfinished, isPending) && (len(restarts) == 0 || len(serving) > 0) {
		steps = append(steps, Step{Action: Admit, Containers: keep})
	}
	return slices.Concat(steps, s.quiesce(serving), stepFor(Remove, serving), restarts), nil
}

// restart returns the steps for the containers that need a restart.
func (s Service) restart(keep []Container) []Step {
	stale, _ := split(keep, func(c Container) bool { return c.NeedsRestart && c.isRunning() && !s.IsJob })
	if len(stale) == 0 {
		return nil
	}
	return append(s.quiesce(stale), Step{Action: Restart, Containers: stale}, Step{Action: Admit, Containers: keep})
}

// choose returns the best up-to-date containers, at most one for each replica, and all the others.
func choose(s Service, containers []Container) (keep, retire []Container) {
	oldVersionRuns := slices.ContainsFunc(containers, func(c Container) bool { return c.Change != "" && c.isRunning() })
	keep, retire = split(containers, func(c Container) bool {
		isLeftover := c.State == Created || c.State == Stopping || (oldVersionRuns && !c.isRunning())
		return c.Change == "" && !isLeftover
	})

	slices.SortFunc(keep, func(a, b Container) int {
		return cmp.Or(cmp.Compare(a.rank(), b.rank()), cmp.Compare(a.Number, b.Number))
	})
	n := min(len(keep), s.Replicas)
	return keep[:n:n], append(retire, keep[n:]...)
}

func (c Container) rank() int {
	switch {
	case c.Ready && !c.Drained:
		return 0
	case c.Ready:
		return 1
	case c.isRunning():
		return 2
	}
	return 3
}

// recreate returns the steps that replace containers in place.
func recreate(s Service, containers []Container) []Step {
	// Compose creates a replacement before it removes the original, and may have been killed in between.
	duplicates, originals := split(containers, func(c Container) bool {
		isOriginal := func(o Container) bool { return o.Number == c.Number && o.State != Created }
		return c.State == Created && slices.ContainsFunc(containers, isOriginal)
	})
	return slices.Concat(stepFor(Remove, duplicates), s.quiesce(originals), stepFor(Keep, originals), swap(originals))
}

// checkOverlap returns an error unless a container may start beside a running one.
func (s Service) checkOverlap() error {
	switch {
	case len(s.Exclusive) > 0:
		return fmt.Errorf(
			"cannot run two containers at once, because the service has %s; remove that, or set deploy.update_config.order to stop-first to stop the old container first",
			strings.Join(s.Exclusive, " and "))
	case s.OwnsData():
		return fmt.Errorf(
			"cannot safely run two containers at once, because the service writes to %s; mount that read-only, or set deploy.update_config.order to stop-first (for one replica of a database) or to start-first (if two containers may run)",
			strings.Join(s.Writable, " and "))
	}
	return nil
}

// Undo returns the containers to activate, and then those to remove, after a rollout has failed.
func Undo(before, now []Container) (activate, remove []Container) {
	earlier := map[string]Container{}
	for _, c := range before {
		earlier[c.ID] = c
	}

	oldVersionWorks := slices.ContainsFunc(now, func(c Container) bool { return earlier[c.ID].Change != "" && c.Ready })
	remove, keep := split(now, func(c Container) bool {
		was, existed := earlier[c.ID]
		isBrokenLeftover := was.Change == "" && !c.Ready && oldVersionWorks
		return !existed || isBrokenLeftover
	})

	oneServes := slices.ContainsFunc(keep, func(c Container) bool { return c.Ready && !c.Drained })
	activate, _ = split(keep, func(c Container) bool {
		return c.Drained && (!earlier[c.ID].Drained || (c.Ready && !oneServes))
	})
	return activate, remove
}

// String describes the step in the imperative.
func (s Step) String() string {
	switch {
	case s.Action == Remove:
		return "remove " + Names(s.Containers)
	case s.Action == Finish:
		return "wait for " + Names(s.Containers) + " to exit"
	case s.Action == Keep:
		return "save the configuration of " + Names(s.Containers) + " for rollback"
	case s.Action == Discard:
		return "delete the saved configuration"
	case s.Action == Restart:
		return "restart " + Names(s.Containers)
	case s.Action == Recreate && len(s.Containers) == 0:
		return "recreate the containers of an interrupted rollout"
	case s.Action == Recreate:
		return "stop and recreate " + Names(s.Containers)
	case s.Action == Drain:
		return "drain " + Names(s.Containers)
	case s.Action == Admit:
		return "wait until ready"
	case s.Add == 0:
		return "start " + Names(s.Containers)
	case s.Add == 1:
		return "start 1 container"
	}
	return fmt.Sprintf("start %d containers", s.Add)
}

// Names lists the names of containers.
func Names(containers []Container) string {
	var names []string
	for _, c := range containers {
		names = append(names, c.Name)
	}
	return strings.Join(names, ", ")
}

// stepFor returns one step, or none if there are no containers.
func stepFor(action Action, containers []Container) []Step {
	if len(containers) == 0 {
		return nil
	}
	return []Step{{Action: action, Containers: containers}}
}

func split(containers []Container, matches func(Container) bool) (matching, others []Container) {
	for _, c := range containers {
		if matches(c) {
			matching = append(matching, c)
		} else {
			others = append(others, c)
		}
	}
	return matching, others
}
