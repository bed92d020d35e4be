package rollout

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/heddle-net/heddle/rollout/plan"
)

// Replica is a container of the project. A service that has none is a Replica with only a State.
type Replica struct {
	Host, Service string
	// Version is "previous" if the container differs from the file. Otherwise it is "current" or, after a
	// rollout, "new" or "unchanged". It is "orphan" if the file lacks the service, and "unknown" if nothing was compared.
	Version                    string
	State, Container           string
	Image, ImageID, ConfigHash string
}

const surveyTimeout = 30 * time.Second

// Status returns which version runs where. It may return both rows and the errors of some hosts.
func Status(ctx context.Context, options Options) ([]Replica, error) {
	r, err := newRollout(ctx, options)
	if err != nil {
		return nil, err
	}
	defer r.close()
	for _, text := range r.project.Misplaced {
		r.Progress("compose: " + text)
	}

	var rows []Replica
	var problems []error
	for _, address := range r.targets() {
		h, err := r.connect(ctx, address)
		if err == nil {
			err = r.derive(ctx)
		}
		if err == nil {
			err = h.wrap(h.examine(ctx))
		}
		problems = append(problems, err)
		for _, s := range r.project.Selected {
			switch {
			case !slices.Contains(r.placements[s.Name].targeted, address):
			case h == nil:
				rows = append(rows, Replica{Host: address.Name(), Service: s.Name, State: "unknown"})
			case err != nil:
				rows = append(rows, h.service(s.Name).survey(ctx, "unknown")...)
			default:
				rows = append(rows, h.service(s.Name).survey(ctx, "current")...)
			}
		}
	}
	return append(rows, r.uncovered(ctx)...), errors.Join(problems...)
}

// uncovered returns the containers that a rollout with the same options would leave alone.
func (r *rollout) uncovered(ctx context.Context) (rows []Replica) {
	r.lookAround(ctx)
	for _, c := range r.sightings() {
		if c.isCovered() || len(r.Services) > 0 && !slices.Contains(r.Services, c.Service) {
			continue
		}
		c.Version = "unknown"
		if !r.project.Defines(ctx, c.Service) {
			c.Version = "orphan"
		}
		rows = append(rows, c.Replica)
	}
	return rows
}

// survey returns what each host runs after a rollout.
func (r *rollout) survey(ctx context.Context) (all []Replica) {
	for _, h := range r.hosts {
		ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
		for _, s := range h.services {
			version := "new"
			if len(s.steps) == 0 || s.plans(plan.Restart) {
				version = "unchanged"
			}
			all = append(all, s.survey(ctx, version)...)
		}
		cancel()
	}
	return all
}

// survey returns the service's rows. Those that match the file have the given version.
func (s *service) survey(ctx context.Context, version string) (all []Replica) {
	row := Replica{Host: s.host.name(), Service: s.Name, State: "not deployed"}
	containers, err := s.observe(ctx)
	if err != nil {
		row.State = "unknown"
	}
	if len(containers) == 0 {
		return []Replica{row}
	}

	for _, c := range containers {
		row.Container, row.Version, row.State = c.Name, version, string(c.State)
		row.Image, row.ImageID, row.ConfigHash = c.image, c.imageID, c.hash
		if c.Change != "" {
			row.Version = "previous"
		}
		switch {
		case c.Placeholder != nil:
			row.Version, row.State = "previous", "placeholder"
		case c.Drained:
			row.State = "drained"
		case c.Ready:
			row.State = "ready"
		}
		all = append(all, row)
	}
	return all
}
