package plan

import (
	"slices"
)

// Placeholder describes a container that never runs. It holds the volumes and the definition of one that
// is replaced in place. See docs/dev/decisions/0115-a-placeholder-is-the-way-back.md.
type Placeholder struct {
	Original   string // the ID of that container
	WasRunning bool
	SetSize    int // how many were made together; 0 if this one was left unfinished
}

// Separate returns the placeholders among a service's containers, and the others.
func Separate(all []Container) (placeholders, containers []Container) {
	return split(all, func(c Container) bool { return c.Placeholder != nil })
}

// IsMidway reports whether the containers are being replaced in place. Nothing stops before the set of
// placeholders is complete, and none is discarded before the end, so a partial set means nothing.
func IsMidway(all []Container) bool {
	placeholders, containers := Separate(all)
	isPartial := slices.ContainsFunc(placeholders, func(p Container) bool { return p.Placeholder.SetSize != len(placeholders) })
	return len(placeholders) > 0 && (!isPartial || len(containers) == 0)
}

// Successors returns the containers that were created after the placeholders.
func Successors(all []Container) []Container {
	placeholders, containers := Separate(all)
	_, successors := split(containers, func(c Container) bool {
		return slices.ContainsFunc(placeholders, func(p Container) bool { return p.Placeholder.Original == c.ID })
	})
	return successors
}

// resume returns the steps that finish an interrupted replacement. It returns none if the successors have
// proven themselves, because they are then the version to return to.
func resume(s Service, all []Container) []Step {
	placeholders, containers := Separate(all)
	// An original is never kept, because Docker may still be stopping it.
	isSwapped := len(Successors(all)) == len(containers) && len(containers) >= min(len(placeholders), s.Replicas)
	if isSwapped && !slices.ContainsFunc(containers, func(c Container) bool { return !c.Proven }) {
		return nil
	}

	isUnfit := func(c Container) bool { return c.Change != "" || !c.isRunning() }
	if isSwapped && len(containers) == s.Replicas && !slices.ContainsFunc(containers, isUnfit) {
		return []Step{{Action: Admit, Containers: containers}, {Action: Discard}}
	}
	return append(s.quiesce(containers), swap(containers)...)
}

// quiesce returns the step that precedes stopping containers, if any of them runs.
func (s Service) quiesce(containers []Container) []Step {
	running, _ := split(containers, Container.isRunning)
	if s.IsJob {
		return stepFor(Finish, running)
	}
	return stepFor(Drain, running)
}

func swap(containers []Container) []Step {
	return []Step{{Action: Recreate, Containers: containers}, {Action: Admit}, {Action: Discard}}
}
